//! Answers about the past that take several calls to read.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

/// So many are kept. A reader whose answer has gone asks again.
const ANSWERS_MAX: usize = 16;

/// Each with the handle of its open folder.
#[derive(Default)]
pub struct LongAnswers(RefCell<VecDeque<(u64, Rc<[u8]>)>>);

impl LongAnswers {
    pub fn take(&self, handle: u64) -> Option<Rc<[u8]>> {
        let mut answers = self.0.borrow_mut();
        let index = answers.iter().position(|(own, _)| *own == handle)?;
        answers.remove(index).map(|(_, answer)| answer)
    }

    pub fn keep(&self, handle: u64, answer: Rc<[u8]>) {
        let mut answers = self.0.borrow_mut();
        if answers.len() == ANSWERS_MAX {
            answers.pop_front();
        }
        answers.push_back((handle, answer));
    }
}

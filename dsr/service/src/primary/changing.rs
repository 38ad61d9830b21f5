//! The way of one change through a sender: to the secondary, and to the media here.

use std::rc::Rc;

use daos_xstream::{Bug, Change, Class, Doing, Durability, Env, MediaError, Payload, Spawn, both, join_all};

use super::{at_rest, line::Part, sender::Inner, session::Session};
use crate::{
    records::absences::Absences,
    wire::{Step, commit},
};

/// Steps, with their paths and bytes.
type Steps = Vec<(String, Step, Option<Rc<Payload>>)>;

/// Where the storages may differ until both have made a change. Names are always compared.
fn touched_by(path: &str, change: &Change) -> Vec<Part> {
    let part =
        |path: &str, offset: u64, length: u64| Part { path: path.to_owned(), bytes: offset..offset + length };
    match change {
        Change::Write { offset, length, .. } | Change::Discard { offset, length } => {
            vec![part(path, *offset, *length)]
        }
        Change::Commit(commit) => {
            let writes =
                commit.files.iter().flat_map(|file| file.writes.iter().map(|write| (&file.file, write)));
            writes.map(|(path, (offset, bytes))| part(path, *offset, bytes.len() as u64)).collect()
        }
        Change::Make { .. } => vec![Part::all(path)],
        Change::Rename { to } => vec![Part::all(to)],
        Change::Flush | Change::Remove | Change::Close => Vec::new(),
    }
}

async fn send<E: Env>(session: &Session<E>, mut steps: Steps) -> Result<(), MediaError> {
    let send = async |(path, step, bytes)| session.send(path, step, bytes).await.map(drop);
    match steps.len() {
        1 => send(steps.remove(0)).await,
        _ => join_all(steps.into_iter().map(&send)).await.into_iter().collect(),
    }
}

impl<E: Env> Inner<E> {
    /// See [`Copier::carry_out`](daos_xstream::Copier::carry_out).
    pub async fn carry_out(
        &self,
        path: &str,
        change: Change,
        own: Box<dyn FnOnce() -> Doing>,
    ) -> Result<(), MediaError> {
        let (env, touched, is_close) = (
            self.endpoint.env(),
            Rc::<[Part]>::from(touched_by(path, &change)),
            matches!(change, Change::Close),
        );
        let lags = self.lag.borrow().is_some();
        if lags && is_close {
            // A pool that cannot be opened is closed, too.
            self.until_told().await;
        } else if lags {
            Box::pin(self.level_before(path)).await?;
        }
        // A flush waits for nobody who copies: each file is flushed once it is copied.
        let held: Rc<[Part]> = match change {
            Change::Remove | Change::Rename { .. } => [Part::all(path)].into(),
            _ => touched.clone(),
        };
        let passage = loop {
            let passage = self.line.pass(held.clone()).await;
            // It may have had to wait for that.
            if self.rests.get() && !is_close {
                return Err(at_rest());
            }
            let Some(absences) = self.unstored_absences(&touched) else { break passage };
            drop(passage);
            Box::pin(absences.store()).await?;
        };
        touched.iter().for_each(|part| self.doubts.borrow_mut().touch(part, passage.number));
        self.pace.note_changes(touched.len());
        let session = self.session.borrow().clone();
        let steps = session.as_ref().map(|session| self.steps(session, path, change)).unwrap_or_default();
        let Some(session) = session.filter(|_| !steps.is_empty()) else { return own().await };
        if env.planted(Bug::ForgottenCopy) {
            let result = own().await;
            env.scheduler().spawn(
                Class::Foreground,
                "copy",
                async move { drop(send(&session, steps).await) },
            );
            return result;
        }
        let announced: Vec<_> = steps.iter().flat_map(|(path, step, _)| step.announces(path)).collect();
        let copied = send(&session, steps);
        let result = if touched.iter().all(|part| session.has_noted(part)) || env.planted(Bug::ForgottenDoubt)
        {
            // The way there is the longer one.
            let (copied, own) = both(copied, own()).await;
            own.and(copied)
        } else {
            // The holder hears first where the storages may differ. If it is dropped instead, the list of absences does.
            Box::pin(async {
                copied.await?;
                while let Some(absences) = self.unstored_absences(&touched) {
                    absences.store().await?;
                }
                own().await
            })
            .await
        };
        match &result {
            Ok(()) => announced.iter().for_each(|part| session.note(part, passage.number)),
            Err(MediaError::Failed(_) | MediaError::Lost(_)) => self.has_failed.set(true),
            Err(MediaError::Full(_)) => {
                let mut refused = self.refused.borrow_mut();
                for part in touched.iter() {
                    // A stalled store repeats its writes. The first entry may have been taken back already.
                    if !refused.iter().skip(1).any(|known| known == part) {
                        refused.push_back(part.clone());
                    }
                }
            }
            Err(_) => {}
        }
        result
    }

    /// Adds parts to the list of absences, and returns that if it has to be stored before they change.
    fn unstored_absences(&self, touched: &[Part]) -> Option<&Rc<Absences<E>>> {
        self.absences
            .get()
            .filter(|absences| !touched.is_empty() && absences.note(touched, || self.found_mark()))
    }

    /// What the holder gets of a change: nothing of files that the resync has not reached.
    fn steps(&self, session: &Session<E>, path: &str, change: Change) -> Steps {
        let (step, bytes) = match change {
            Change::Commit(commit) => {
                let reached = || commit.files.iter().filter(|part| self.line.has_reached(&part.file));
                if session.is_current.get()
                    && reached().count() == commit.files.len()
                    && let Some((step, bytes)) = commit::as_one_step(&commit, self.endpoint.body_bytes_max())
                {
                    return vec![(String::new(), step, bytes)];
                }
                return reached()
                    .flat_map(|part| {
                        commit::as_single_steps(part)
                            .map(|(step, bytes)| (part.file.to_string(), step, bytes))
                    })
                    .collect();
            }
            // A folder has files that may be copied already.
            Change::Remove => (Step::Remove, None),
            _ if !self.line.has_reached(path) => return Vec::new(),
            Change::Make { bytes } => (Step::Make { bytes }, None),
            Change::Write { offset, length, bytes, durability } => {
                let durable = durability == Durability::Durable;
                (Step::Write { offset, length, durable, is_change: true }, Some(bytes.payload()))
            }
            Change::Flush => (Step::Flush, None),
            Change::Discard { offset, length } => (Step::Discard { offset, length }, None),
            Change::Rename { to } => (Step::Rename { to }, None),
            Change::Close => (Step::Close, None),
        };
        vec![(path.to_owned(), step, bytes)]
    }
}

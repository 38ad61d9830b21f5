//! Requests of any size and number, split into the commands of one queue pair. They start in the order of their arrival.

#![allow(clippy::disallowed_methods, reason = "a real backend, also used outside of xstreams")]

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use daos_drives::CLUSTER_BYTES;
use daos_xstream::{Durability, IoBuffer, MediaError};
use slab::Slab;

use super::{
    controller::Controller,
    queue_pair::{COMMAND_BYTES_MAX, Command, QueuePair},
};

/// A controller that completes nothing for so long has failed.
const SILENCE_MAX: Duration = Duration::from_secs(30);

pub type Ended = (IoBuffer, Result<(), MediaError>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Read,
    Write(Durability),
    /// So many bytes.
    Zero(u64),
    Flush,
}

struct Request<T> {
    tag: T,
    operation: Operation,
    offset: u64,
    length: u64,
    buffer: IoBuffer,
    started_bytes: u64,
    outstanding: usize,
    result: Result<(), MediaError>,
}

pub struct Queue<T> {
    pair: QueuePair,
    requests: Slab<Request<T>>,
    /// Requests with commands that have not started.
    waiting: VecDeque<usize>,
    ended: VecDeque<(T, Ended)>,
    silent_since: Instant,
}

impl<T> Queue<T> {
    pub fn new(controller: Arc<Controller>) -> Result<Self, MediaError> {
        Ok(Self {
            pair: QueuePair::new(controller)?,
            requests: Slab::new(),
            waiting: VecDeque::new(),
            ended: VecDeque::new(),
            silent_since: Instant::now(),
        })
    }

    /// How long the controller has completed nothing; `None` if it has nothing to do.
    pub fn silence(&self) -> Option<Duration> {
        (!self.requests.is_empty()).then(|| self.silent_since.elapsed())
    }

    pub fn take_ended(&mut self) -> Option<(T, Ended)> {
        self.ended.pop_front()
    }

    pub fn submit(&mut self, tag: T, operation: Operation, offset: u64, buffer: IoBuffer) {
        let format = self.pair.controller.format;
        let length = if let Operation::Zero(length) = operation { length } else { buffer.len() as u64 };
        if !(offset | length).is_multiple_of(format.sector_bytes)
            || offset.saturating_add(length) > format.bytes
        {
            let error = MediaError::BadRange { offset, length, size: format.bytes };
            return self.ended.push_back((tag, (buffer, Err(error))));
        }
        let has_effect = if operation == Operation::Flush { format.has_write_cache } else { length > 0 };
        if !has_effect {
            return self.ended.push_back((tag, (buffer, Ok(()))));
        }
        if self.requests.is_empty() {
            self.silent_since = Instant::now();
        }
        let request = Request {
            tag,
            operation,
            offset,
            length,
            buffer,
            started_bytes: 0,
            outstanding: 0,
            result: Ok(()),
        };
        self.waiting.push_back(self.requests.insert(request));
        self.start_waiting();
    }

    pub fn poll(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        if let Some(error) = self.pair.controller.failure() {
            self.waiting.clear();
            let failed =
                self.requests.drain().map(|request| (request.tag, (request.buffer, Err(error.clone()))));
            return self.ended.extend(failed);
        }
        self.take_completions();
        self.start_waiting();
        if self.silence() > Some(SILENCE_MAX) {
            self.pair.controller.fail(&format!("has not answered for {} seconds", SILENCE_MAX.as_secs()));
        }
    }

    fn start_waiting(&mut self) {
        let data_bytes_max = COMMAND_BYTES_MAX.min(self.pair.controller.format.transfer_bytes_max);
        while let (Some(&key), None) = (self.waiting.front(), self.pair.controller.failure()) {
            let request = &mut self.requests[key];
            let most =
                if let Operation::Zero(_) = request.operation { CLUSTER_BYTES } else { data_bytes_max };
            let bytes = most.min(request.length - request.started_bytes) as usize;
            let command = match request.operation {
                Operation::Read => Command::Read { bytes },
                Operation::Write(durability) => Command::Write {
                    data: &request.buffer.as_slice()[request.started_bytes as usize..][..bytes],
                    fua: durability == Durability::Durable,
                },
                Operation::Zero(_) => Command::WriteZeroes { bytes },
                Operation::Flush => Command::Flush,
            };
            if !self.pair.start(key, request.offset + request.started_bytes, command) {
                return;
            }
            request.outstanding += 1;
            request.started_bytes += bytes as u64;
            if request.started_bytes == request.length {
                self.waiting.pop_front();
            }
        }
    }

    fn take_completions(&mut self) {
        let format = self.pair.controller.format;
        let needs_flush = format.has_write_cache && !format.honours_fua;
        self.pair.poll(|key, offset, result| {
            self.silent_since = Instant::now();
            let request = &mut self.requests[key];
            match result {
                Ok([]) => {}
                Ok(read) => {
                    let start = (offset - request.offset) as usize;
                    request.buffer.as_mut_slice()[start..][..read.len()].copy_from_slice(read);
                }
                Err(error) => request.result = Err(error),
            }
            request.outstanding -= 1;
            if request.outstanding > 0 || request.started_bytes < request.length {
                return;
            }
            if needs_flush && request.operation == Operation::Write(Durability::Durable) {
                request.operation = Operation::Flush;
                self.waiting.push_front(key);
            } else {
                let request = self.requests.remove(key);
                self.ended.push_back((request.tag, (request.buffer, request.result)));
            }
        });
    }
}

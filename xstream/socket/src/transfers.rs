//! Reads and writes of a peer's memory, as their callers wait for them.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use daos_xstream::{FabricError, IoBuffer, PeerId, RemoteBuffer, Time};
use slab::Slab;

use crate::{
    connection::Connection,
    endpoint::{End, Endpoint, Shared},
    frame::Frame,
};

/// Reads that may be under way with one peer, and as many writes. Further ones are [busy](FabricError::Busy).
pub(crate) const TRANSFERS_MAX: usize = 4096;

pub(crate) type Outcome = (IoBuffer, Result<(), FabricError>);

pub(crate) struct Transfer {
    pub buffer: IoBuffer,
    pub begun: Time,
    is_read: bool,
    state: State,
}

enum State {
    Awaited(Option<Waker>),
    /// It goes on, and is freed at its end.
    Abandoned,
    Done(Result<(), FabricError>),
}

/// The transfers of all connections. They outlive their connection until their callers take them.
pub(crate) type Transfers = Slab<Transfer>;

/// The reads of one connection by their tags, with the bytes that each has got.
#[derive(Default)]
pub(crate) struct Reads {
    pub open: BTreeMap<u64, (usize, usize)>,
    tags: u64,
}

impl Shared {
    fn begin(&mut self, buffer: IoBuffer, is_read: bool) -> usize {
        self.transfers.insert(Transfer { buffer, begun: self.now, is_read, state: State::Awaited(None) })
    }

    pub fn finish(&mut self, index: usize, result: Result<(), FabricError>) {
        let transfer = &mut self.transfers[index];
        match (&result, transfer.is_read) {
            (Ok(()), true) => self.counters.bulk_bytes_read += transfer.buffer.len() as u64,
            (Ok(()), false) => self.counters.bulk_bytes_written += transfer.buffer.len() as u64,
            (Err(_), _) => self.counters.bulk_failed += 1,
        }
        match std::mem::replace(&mut transfer.state, State::Done(result)) {
            State::Awaited(waker) => waker.into_iter().for_each(Waker::wake),
            State::Abandoned => _ = self.transfers.remove(index),
            State::Done(_) => unreachable!("a transfer ends once"),
        }
    }
}

impl Connection {
    pub fn oldest_transfer(&self, shared: &Shared) -> Option<Time> {
        let read = self.reads.open.values().next().map(|(index, _)| *index);
        read.into_iter().chain(self.outgoing.writes().next()).map(|index| shared.transfers[index].begun).min()
    }

    pub fn fail_transfers(&mut self, shared: &mut Shared) {
        for index in self.reads.open.values().map(|(index, _)| *index).chain(self.outgoing.writes()) {
            shared.finish(index, Err(FabricError::PeerGone));
        }
        self.incoming.release(shared);
    }

    fn begin_read(&mut self, shared: &mut Shared, (key, skip): (u64, u64), index: usize) -> Result<(), End> {
        self.reads.tags += 1;
        let (tag, length) = (self.reads.tags, shared.transfers[index].buffer.len() as u32);
        self.reads.open.insert(tag, (index, 0));
        self.send_control(shared, Frame::Get { tag, key, skip, length })
    }
}

/// A transfer as its caller waits for it.
pub(crate) enum Transferring {
    UnderWay(Ticket),
    Over(Option<Outcome>),
}

/// Names a transfer until its caller takes it. Dropped earlier, it leaves the transfer going on.
pub(crate) struct Ticket(Rc<RefCell<Endpoint>>, Option<usize>);

impl Transferring {
    pub fn begin(
        handle: &Rc<RefCell<Endpoint>>,
        peer: PeerId,
        (remote, skip): (RemoteBuffer, u64),
        mut buffer: IoBuffer,
        is_read: bool,
    ) -> Self {
        let endpoint = &mut *handle.borrow_mut();
        let (shared, length) = (&mut endpoint.shared, buffer.len() as u64);
        let refusal = match endpoint.connections.get(peer) {
            None => FabricError::PeerGone,
            Some(_) if skip.checked_add(length).is_none_or(|end| end > remote.length) => {
                FabricError::NotExposed
            }
            Some(_) if length > u32::MAX.into() => FabricError::TooLong { length, limit: u32::MAX.into() },
            Some(_) if length == 0 => return Self::Over(Some((buffer, Ok(())))),
            Some(connection) => {
                if is_read && connection.incoming.eager.claim(shared, (remote.key, skip), &mut buffer) {
                    return Self::Over(Some((buffer, Ok(()))));
                }
                let under_way =
                    if is_read { connection.reads.open.len() } else { connection.outgoing.stream_count() };
                if under_way < TRANSFERS_MAX {
                    let (index, place) = (shared.begin(buffer, is_read), (remote.key, skip));
                    let begin = if is_read { Connection::begin_read } else { Connection::begin_write };
                    // If the connection ends here, that ends the transfer.
                    endpoint.with(peer, |connection, shared| begin(connection, shared, place, index));
                    return Self::UnderWay(Ticket(handle.clone(), Some(index)));
                }
                FabricError::Busy
            }
        };
        shared.counters.bulk_failed += 1;
        Self::Over(Some((buffer, Err(refusal))))
    }
}

impl Future for Transferring {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let Ticket(endpoint, index) = match &mut *self {
            Self::Over(outcome) => return Poll::Ready(outcome.take().expect("a transfer is awaited once")),
            Self::UnderWay(ticket) => ticket,
        };
        let (transfers, at) =
            (&mut endpoint.borrow_mut().shared.transfers, index.expect("a transfer is awaited once"));
        if let State::Awaited(waker) = &mut transfers[at].state {
            *waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        *index = None;
        let Transfer { buffer, state: State::Done(result), .. } = transfers.remove(at) else {
            unreachable!("only a dropped ticket abandons its transfer")
        };
        Poll::Ready((buffer, result))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let Some(index) = self.1 else { return };
        let transfers = &mut self.0.borrow_mut().shared.transfers;
        if let State::Done(_) = std::mem::replace(&mut transfers[index].state, State::Abandoned) {
            transfers.remove(index);
        }
    }
}

//! Bulk data.

use daos_xstream::{Access, FabricError, RemoteBuffer};
use daos_xstream_socket::Exposed;

use super::*;

/// More than the sockets of both sides hold.
const LARGE: usize = 48 << 20;

impl Both {
    /// Exposes a buffer, and sends its request.
    fn lend(&mut self, buffer: IoBuffer, access: Access) -> (Exposed, RemoteBuffer) {
        let exposed = self.client.fabric.expose(self.to_server, buffer, access).unwrap();
        self.request();
        let remote = self.client.fabric.remote(&exposed);
        (exposed, remote)
    }

    fn read(
        &self,
        remote: RemoteBuffer,
        skip: usize,
        length: usize,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + use<> {
        let (fabric, peer) = (self.server.fabric.clone(), self.to_client);
        let mut read =
            Box::pin(async move { fabric.read(peer, remote, skip as u64, IoBuffer::zeroed(length)).await });
        let first = read.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        async move {
            match first {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => read.await,
            }
        }
    }
}

#[test]
fn short_data_is_there_with_its_request_and_a_second_read_asks() {
    let (mut both, content) = (Both::new(), pattern(47_008, 1));
    let (_exposed, remote) = both.lend(content.whole(), Access::Read);
    for (skip, length) in [(5, 1000), (0, 47_008)] {
        let (buffer, result) = drive(&mut [], both.read(remote, skip, length));
        assert!(result.is_ok() && buffer.as_slice() == &content.as_slice()[skip..][..length]);
    }
    assert_eq!(both.server.fabric.load(), (1, 0, 0));
    let again = both.read(remote, 0, 47_008);
    assert_eq!(both.server.fabric.load(), (1, 1, 0));
    assert_eq!(drive(&mut both.nodes(), again).0.as_slice(), content.as_slice());
}

#[test]
fn messages_pass_a_long_transfer_and_never_their_own_write() {
    let mut both = Both::new();
    let (exposed, remote) = both.lend(IoBuffer::zeroed(LARGE), Access::Write);
    let fabric = both.server.fabric.clone();
    let write = fabric.write(both.to_client, remote, 0, pattern(LARGE, 2));
    both.reply();
    assert_eq!(both.server.counters().bulk_bytes_written, 0, "a heartbeat has waited for the transfer");
    drive(&mut both.nodes(), write).1.unwrap();
    both.reply();
    assert!(both.client.fabric.withdraw(exposed).as_slice() == pattern(LARGE, 2).as_slice());
}

#[test]
fn memory_that_is_withdrawn_while_it_is_read_ends_that_read_alone() {
    let mut both = Both::new();
    let [(large, first), (_other, second)] =
        [LARGE, 1 << 20].map(|length| both.lend(pattern(length, 3), Access::Read));
    let reads = [both.read(first, 0, LARGE), both.read(second, 0, 1 << 20)];
    both.server.poll();
    both.client.settle();
    both.client.fabric.withdraw_unanswered(large).as_mut_slice().fill(0xff);
    let [(cut, refused), (whole, result)] = reads.map(|read| drive(&mut both.nodes(), read));
    assert_eq!((refused, result), (Err(FabricError::NotExposed), Ok(())));
    let got = cut.as_slice().iter().rposition(|byte| *byte != 0).unwrap();
    assert!(
        cut.as_slice()[..got] == pattern(LARGE, 3).as_slice()[..got]
            && whole.as_slice() == pattern(1 << 20, 3).as_slice()
    );
    both.reply();
}

#[test]
fn a_write_to_a_call_that_was_given_up_is_discarded_and_the_connection_stays() {
    for polls in [0, 1] {
        let mut both = Both::new();
        let (exposed, remote) = both.lend(IoBuffer::zeroed(LARGE), Access::Write);
        let fabric = both.server.fabric.clone();
        let write = fabric.write(both.to_client, remote, 0, pattern(LARGE, 4));
        (0..polls).for_each(|_| while both.client.poll() == 0 {});
        let mut buffer = both.client.fabric.withdraw_unanswered(exposed);
        buffer.as_mut_slice().fill(0);
        drive(&mut both.nodes(), write).1.unwrap();
        both.reply();
        assert!(daos_xstream::is_zero(buffer.as_slice()));
    }
}

#[test]
fn a_write_that_cannot_land_ends_the_connection_before_its_reply() {
    let mut both = Both::new();
    let (_exposed, remote) = both.lend(IoBuffer::zeroed(100), Access::Write);
    let longer = RemoteBuffer { length: 101, ..remote };
    drop(both.server.fabric.write(both.to_client, longer, 0, pattern(101, 5)));
    both.server.fabric.send(both.to_client, &[b"reply"]).unwrap();
    run_until(&mut both.nodes(), |nodes| !nodes[1].inbox.closed.is_empty());
    assert!(both.client.inbox.messages.is_empty());
}

#[test]
fn a_key_opens_nothing_for_another_peer() {
    let mut both = Both::new();
    let (mut other, to_server, to_other) = client_of(&mut both.server);
    let exposed = both.server.fabric.expose(both.to_client, pattern(100, 6), Access::Read).unwrap();
    both.server.fabric.send(to_other, &[b"for the other one"]).unwrap();
    let fabric = other.fabric.clone();
    let read = fabric.read(to_server, both.server.fabric.remote(&exposed), 0, IoBuffer::zeroed(100));
    assert_eq!(drive(&mut [&mut both.server, &mut other], read).1, Err(FabricError::NotExposed));
}

#[test]
fn dropped_transfers_go_on_and_leave_nothing() {
    let mut both = Both::new();
    let [(_source, from), (_sink, to)] =
        [Access::Read, Access::Write].map(|access| both.lend(pattern(LARGE, 7), access));
    drop(both.read(from, 0, LARGE));
    drop(both.server.fabric.write(both.to_client, to, 0, pattern(LARGE, 8)));
    run_until(&mut both.nodes(), |nodes| nodes[0].fabric.load() == (1, 0, 0));
    both.reply();
}

#[test]
fn transfers_end_with_their_peer() {
    let mut both = Both::new();
    let (_exposed, remote) = both.lend(IoBuffer::zeroed(LARGE), Access::Write);
    let fabric = both.server.fabric.clone();
    let (write, read) = (fabric.write(both.to_client, remote, 0, pattern(LARGE, 9)), both.read(remote, 0, 5));
    fabric.disconnect(both.to_client);
    assert_eq!([drive(&mut [], write).1, drive(&mut [], read).1], [const { Err(FabricError::PeerGone) }; 2]);
    both.server.settle();
    assert!(both.server.inbox.closed.is_empty() && fabric.load() == (0, 0, 0));
}

//! Streams that arrive in any pieces.

use daos_xstream::Access;
use daos_xstream_socket::frame::{Frame, HEAD_BYTES};
use proptest::prelude::*;

use super::*;

/// Frames with few different keys, so that they meet the exposures and reads of the test.
fn frame() -> impl Strategy<Value = Vec<u8>> {
    let skips = prop_oneof![4 => 0..200_u64, 1 => Just(u64::MAX)];
    (0..9_u8, 0..4_u64, skips, 0..150_u32).prop_map(|(kind, key, skip, length)| {
        let (frame, body) = match kind {
            0 => (Frame::Ping, 0),
            1 => (Frame::Refused { tag: key }, 0),
            2 => (Frame::Get { tag: 7, key, skip, length }, 0),
            3 => (Frame::Data { tag: key, length }, length),
            4 => (Frame::Put { key, skip, length }, length),
            5 | 6 => (Frame::Eager { key, length }, length),
            _ => (Frame::Message { length }, length),
        };
        [&frame.to_bytes()[..], pattern(body as usize, kind).as_slice()].concat()
    })
}

/// What a server makes of a stream that is written in pieces of this length.
fn outcome(stream: &[u8], piece: usize) -> (Vec<Vec<u8>>, bool, [Vec<u8>; 2]) {
    let mut server = Node::new(anywhere());
    let (mut raw, peer) = Raw::welcomed(&mut server);
    let fabric = server.fabric.clone();
    let exposed =
        [Access::Read, Access::Write].map(|access| fabric.expose(peer, pattern(300, 1), access).unwrap());
    let reads = [1, 2].map(|_| fabric.read(peer, fabric.remote(&exposed[0]), 0, IoBuffer::zeroed(200)));
    stream.chunks(piece).for_each(|bytes| raw.send(&mut server, bytes));
    let is_closed = !server.inbox.closed.is_empty();
    fabric.disconnect(peer);
    drop(reads);
    assert_eq!(fabric.load(), (0, 0, 0));
    let memory = exposed.map(|exposed| fabric.withdraw(exposed).as_slice().to_vec());
    assert_eq!(memory[0], pattern(300, 1).as_slice(), "memory for reading was written");
    (server.inbox.messages.into_iter().map(|(_, bytes)| bytes).collect(), is_closed, memory)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_stream_means_the_same_however_it_is_cut(frames in prop::collection::vec(frame(), 1..8), flip in any::<Option<(usize, u8)>>()) {
        let mut stream = frames.concat();
        if let Some((at, bits)) = flip {
            let at = at % stream.len();
            stream[at] ^= bits;
        }
        let whole = outcome(&stream, stream.len());
        for piece in [1, HEAD_BYTES + 1] {
            prop_assert_eq!(&outcome(&stream, piece), &whole);
        }
    }
}

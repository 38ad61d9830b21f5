//! Any bytes on a socket: parsed or refused, never a panic, and to the same items wherever the reads are cut.
#![no_main]

use daos_xstream_socket::frame::{Frame, Item, Lie, MESSAGE_BYTES_MAX, Parser};
use libfuzzer_sys::fuzz_target;

/// Each head or message with its bytes, and how the stream has ended.
fn parse<'a>(reads: impl Iterator<Item = &'a [u8]>) -> (Vec<(Option<Frame>, Vec<u8>)>, Option<Lie>) {
    let (mut parser, mut items) = (Parser::default(), Vec::new());
    for mut input in reads {
        loop {
            match parser.next(&mut input) {
                Err(lie) => return (items, Some(lie)),
                Ok(None) => break,
                Ok(Some(Item::Head(frame))) => items.push((Some(frame), Vec::new())),
                Ok(Some(Item::Message(bytes))) => {
                    assert!(bytes.len() <= MESSAGE_BYTES_MAX);
                    items.push((None, bytes.into_owned()));
                }
                Ok(Some(Item::Bulk(bytes))) => items.last_mut().expect("bulk data has a head").1.extend(bytes),
            }
        }
        assert!(input.is_empty());
    }
    (items, None)
}

fuzz_target!(|bytes: &[u8]| {
    let whole = parse([bytes].into_iter());
    for length in [1, 31, 33] {
        assert_eq!(parse(bytes.chunks(length)), whole);
    }
});

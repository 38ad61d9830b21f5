use daos_types::ObjectType;

use super::*;
use crate::{
    class::{SX, object_id},
    client::Action,
};

fn patch(object_type: ObjectType, dkey: &[u8], akey: &[u8], action: Action) -> Patch {
    Patch { object: object_id(object_type, SX, (0, 0, 7)), dkey: dkey.to_vec(), akey: akey.to_vec(), action }
}

fn header() -> Frame {
    Frame::Header(Header {
        source: Uuid::from_u128(0x0102_0304),
        base: Epoch(5),
        epoch: Epoch(9),
        taken_ms: 77,
        name: "tuesday".parse().ok(),
        kind: ContainerKind::Transactional,
        layout: "POSIX".to_owned(),
        object_class: SX.0,
        history: History::All,
        quota: 1 << 40,
        schedule: Some(Schedule { every: 600, keep: 24 }),
    })
}

fn frames() -> Vec<Frame> {
    let patches = vec![
        patch(ObjectType::KeyValue, b"key", b"", Action::Set(Bytes::from_static(b"value"))),
        patch(ObjectType::Document, b"dkey", b"akey", Action::Remove),
        patch(ObjectType::Array, b"", b"", Action::Write(1 << 40, Bytes::from_static(b"data"))),
        patch(ObjectType::Document, b"dkey", b"records", Action::Punch(3..4096)),
    ];
    vec![
        header(),
        Frame::Attribute("colour".to_owned(), b"blue".to_vec()),
        Frame::Patches(patches),
        Frame::End,
    ]
}

fn written(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = StreamWriter::new(&mut bytes);
    frames.iter().for_each(|frame| writer.write(frame).unwrap());
    bytes
}

fn read(bytes: &[u8]) -> Result<Vec<Frame>, StreamError> {
    StreamReader::new(bytes).collect()
}

/// Tapes outlive releases.
#[test]
fn version_1_keeps_its_bytes() {
    let kept = include_bytes!("../../../fuzz/seeds/stream/version-1");
    assert_eq!(read(kept).unwrap(), frames());
    assert_eq!(written(&frames()), kept);
}

#[test]
fn every_cut_and_every_flipped_bit_is_refused() {
    let bytes = written(&frames());
    for length in 0..bytes.len() {
        assert!(
            matches!(read(&bytes[..length]), Err(StreamError::Cut(at)) if at == length as u64),
            "{length}"
        );
    }
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn a_missing_frame_is_noticed() {
    let (all, bytes) = (frames(), written(&frames()));
    let without = [&bytes[..written(&all[..1]).len()], &bytes[written(&all[..2]).len()..]].concat();
    assert!(matches!(read(&without), Err(StreamError::Damaged(..))));
}

#[test]
fn only_the_padding_of_a_tape_may_follow_the_end() {
    let bytes = written(&frames());
    assert_eq!(read(&[&bytes[..], &[0; 10_000]].concat()).unwrap(), frames());
    assert!(matches!(read(&bytes.repeat(2)), Err(StreamError::Damaged(..))));
}

#[test]
fn frames_that_no_sender_writes_are_refused() {
    let data = || Bytes::from_static(b"data");
    for wrong in [
        patch(ObjectType::Array, b"", b"", Action::Set(data())),
        patch(ObjectType::Array, b"key", b"", Action::Write(0, data())),
        patch(ObjectType::Array, b"", b"", Action::Write(u64::MAX - 1, data())),
        patch(ObjectType::Array, b"", b"", Action::Write(0, Bytes::new())),
        patch(ObjectType::Array, b"", b"", Action::Punch(7..7)),
        patch(ObjectType::KeyValue, b"key", b"", Action::Punch(0..7)),
        patch(ObjectType::KeyValue, &[1; 70_000], b"", Action::Remove),
    ] {
        let stream = written(&[header(), Frame::Patches(vec![wrong.clone()]), Frame::End]);
        assert!(matches!(read(&stream), Err(StreamError::Damaged(..))), "{wrong:?}");
    }
    for wrong in [
        &[Frame::End][..],
        &[header(), header(), Frame::End],
        &[header(), Frame::Attribute(String::new(), Vec::new()), Frame::End],
    ] {
        assert!(matches!(read(&written(wrong)), Err(StreamError::Damaged(..))));
    }
}

#[test]
fn the_longest_values_fit_into_frames() {
    let key = [1; daos_types::KEY_BYTES_MAX];
    let long = patch(ObjectType::Document, &key, &key, Action::Set(vec![7; 16 << 20].into()));
    let stream = written(&[header(), Frame::Patches(vec![long.clone(); 2]), Frame::End]);
    assert!(read(&stream).unwrap()[1..3] == [Frame::Patches(vec![long.clone()]), Frame::Patches(vec![long])]);
}

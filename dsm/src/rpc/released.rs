//! The messages of the last release still mean what they meant.

use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    control::{decode, encode},
    engine::{Asked, Grant, Present, Told},
    hosting::HostOrder,
    members::EventKind,
    target::{Advice, Answer, Order, Question},
};
use crate::golden;

fn meaning<T: Debug + Serialize + DeserializeOwned>(bytes: &[u8]) -> String {
    match decode::<T>(bytes) {
        Ok(message) if encode(&message) == bytes => {
            format!("{message:?}").replace("00000000-0000-0000-0000-0000000000", "uuid-")
        }
        other => format!("other bytes: {other:?}"),
    }
}

#[test]
fn messages_keep_their_bytes() {
    golden::check("messages.txt", include_str!("../../testdata/messages.txt"), |row| {
        let (kind, hex) = row.split_once(' ').expect("TYPE BYTES");
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("a byte");
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        match kind {
            "Order" => meaning::<Order>(&bytes),
            "HostOrder" => meaning::<HostOrder>(&bytes),
            "Answer" => meaning::<Answer>(&bytes),
            "Question" => meaning::<Question>(&bytes),
            "Advice" => meaning::<Advice>(&bytes),
            "EventKind" => meaning::<EventKind>(&bytes),
            "Present" => meaning::<Present>(&bytes),
            "Grant" => meaning::<Grant>(&bytes),
            "Told" => meaning::<Told>(&bytes),
            "Asked" => meaning::<Asked>(&bytes),
            _ => panic!("an unknown type: {kind}"),
        }
    });
}

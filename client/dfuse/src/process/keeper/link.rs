//! The messages of a keeper, and the sockets that carry them.
//!
//! # Invariant
//!
//! * A keeper lasts as long as its mount, and meets the programs of all later releases. So no message or field is ever changed or
//!   removed. They are JSON, and a reader ignores fields and messages that it does not know.

use std::{
    ffi::OsString,
    io::{
        IoSlice, IoSliceMut, {self},
    },
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::{
    io::{Errno, retry_on_intr},
    net::{
        AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socket_with, socketpair,
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The longest path fits, as a list of numbers.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
const DESCRIPTORS_MAX: usize = 16;

/// From a keeper to a server.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// To the first server. With the descriptor of `/dev/fuse`, if root has mounted already.
    Mount,
    /// To a successor: connect to the engines. With the descriptors of `Mounted`, or with none.
    Prepare,
    /// To the old server: make an image of one of these versions, and then do nothing until `Resume`.
    Pause { attempt: u64, versions: Vec<u32> },
    /// To the successor, with the descriptors of `Image`.
    Restore,
    /// To the successor: say `Serving`, and serve.
    Go,
    /// To the old server: the handover has failed.
    Resume,
    /// To any server: the keeper has got a signal, and unmounts.
    Unmounting,
    /// To any server: store what is buffered, and exit.
    Quit,
    /// To the successor of a killed server, with the descriptors of the last `Keep` and then those of `Mounted`.
    Restart,
}

/// From a server to its keeper.
#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    /// `device` is `MAJOR:MINOR`, as the table of mounts has it. With descriptors that the keeper holds for all successors.
    Mounted {
        place: OsString,
        device: String,
        release: String,
    },
    /// The place may have another mount from now on.
    Unmounted,
    /// The server has got a signal that asks for its end.
    Signalled,
    /// The successor reads images of these versions.
    Ready {
        release: String,
        versions: Vec<u32>,
    },
    /// With descriptors for the successor, which has `patience_ms` to restore it. Calls have waited for `paused_ms`.
    Image {
        attempt: u64,
        paused_ms: u64,
        patience_ms: u64,
    },
    /// The old server has made no image, and goes on.
    NotPaused {
        attempt: u64,
        reason: String,
    },
    /// The successor cannot go on.
    Failed {
        reason: String,
    },
    Restored,
    /// **The point of no return.** Before it has said this, a successor touches no request.
    Serving,
    /// The engines take the successor for the user of the handles.
    Claimed,
    /// With descriptors for the successor of this server, should it be killed. The first is the program for that.
    /// They replace the earlier ones, and are void after the next `Serving` or `Failed`.
    Keep,
}

/// From `dfuse --upgrade` to a keeper.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Upgrade,
}

/// The keeper's answers: `Begun`, and then one of the others.
#[derive(Debug, Serialize, Deserialize)]
pub enum Outcome {
    Begun,
    Upgraded { from: String, to: String, program: String, pid: u32, paused_ms: u64 },
    Failed { reason: String },
}

/// One end of a connection.
pub struct Link(pub OwnedFd);

/// The result of a read.
pub enum Heard<T> {
    Message(T, Vec<OwnedFd>),
    /// A message of a later release.
    Unknown,
    /// The other end is closed.
    End,
}

/// A socket that keeps messages apart.
pub fn socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC | flags, None)?)
}

/// What the name of a keeper's abstract socket begins with. Random digits follow, so that no other user can take the name first.
pub fn name_prefix(device: &str) -> String {
    format!("dfuse/{device}/")
}

impl Link {
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (own, other) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self(own), other))
    }

    /// Never waits.
    pub fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let bytes = serde_json::to_vec(message)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(descriptors.is_empty() || control.push(SendAncillaryMessage::ScmRights(descriptors)));
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        Ok(sendmsg(&self.0, &[IoSlice::new(&bytes)], &mut control, flags).map(drop)?)
    }

    /// Waits for the next message.
    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<Heard<T>> {
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let length = loop {
            let read = || {
                recvmsg(&self.0, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)
            };
            match retry_on_intr(read) {
                // The other end has left messages unread. What it had sent can still be read.
                Err(Errno::CONNRESET) => {}
                read => break read?.bytes,
            }
        };
        let descriptors = control.drain().flat_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => descriptors.collect(),
            _ => Vec::new(),
        });
        Ok(match serde_json::from_slice(&bytes[..length]) {
            Ok(message) => Heard::Message(message, descriptors.collect()),
            Err(_) if length == 0 => Heard::End,
            Err(_) => Heard::Unknown,
        })
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keepers of release 0.4.0 send and expect these texts.
    #[test]
    fn the_messages_of_the_first_keepers_stay() {
        fn check<T: Serialize + DeserializeOwned>(texts: &str) {
            for text in texts.split_whitespace() {
                let message: T = serde_json::from_str(text).expect(text);
                assert_eq!(serde_json::to_string(&message).expect("plain data"), text);
            }
        }
        check::<Order>(r#""Mount" "Prepare" {"Pause":{"attempt":1,"versions":[1]}} "Restore" "Go" "Resume""#);
        check::<Report>(
            r#"{"Mounted":{"place":{"Unix":[47]},"device":"0:1","release":"a"}} "Unmounted" "Signalled"
            {"Ready":{"release":"a","versions":[1]}} {"Image":{"attempt":1,"paused_ms":2,"patience_ms":3}}
            {"NotPaused":{"attempt":1,"reason":"a"}} {"Failed":{"reason":"a"}} "Restored" "Serving" "Claimed""#,
        );
        // Later keepers also send these.
        check::<Order>(r#""Unmounting" "Quit" "Restart""#);
        check::<Report>(r#""Keep""#);
        check::<Request>(r#""Upgrade""#);
        check::<Outcome>(
            r#""Begun" {"Upgraded":{"from":"a","to":"b","program":"c","pid":1,"paused_ms":2}} {"Failed":{"reason":"a"}}"#,
        );
    }

    #[test]
    fn the_last_words_of_a_process_that_has_left_messages_unread_are_heard() {
        let (keeper, server) = Link::pair().expect("sockets");
        keeper.send(&Order::Go, &[]).expect("sent");
        Link(server).send(&Report::Serving, &[]).expect("sent");
        assert!(matches!(keeper.receive(), Ok(Heard::Message(Report::Serving, _))));
        assert!(matches!(keeper.receive::<Report>(), Ok(Heard::End)));
    }
}

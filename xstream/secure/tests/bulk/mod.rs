//! Bulk data on a hostile network. An endpoint with `Off` sends the same bytes as one of an earlier release.

mod tap;

use std::cell::RefMut;

use daos_xstream::{Access, IoBuffer, RemoteBuffer};
use daos_xstream_ofi::Exposed;
use daos_xstream_secure::BulkEncryption::{self, Off, Offered, Required};

use self::tap::{Tap, Wire};
use super::*;

const WORD: &[u8] = b"a line of a private file\n";
/// A chunk of an exposure for pulls, with its tag.
const STRIDE: usize = (16 << 10) + 16;
const LENGTH: usize = 50_000;

fn text(length: usize) -> Vec<u8> {
    WORD.iter().copied().cycle().take(length).collect()
}

fn is_readable(bytes: &[u8]) -> bool {
    bytes.windows(WORD.len()).any(|window| window == WORD)
}

struct End {
    fabric: Secure<Tap>,
    tap: Tap,
    inbox: Inbox,
    peer: PeerId,
}

impl End {
    fn new(keys: Keys, bulk: BulkEncryption, seed: u64) -> Self {
        Self::on(Tap { network: below(anywhere(), seed), wire: Rc::default() }, keys, bulk)
    }

    fn on(tap: Tap, keys: Keys, bulk: BulkEncryption) -> Self {
        let fabric = Secure::new(tap.clone(), keys, now(), |_| None).with_bulk_encryption(bulk);
        Self { fabric, tap, inbox: Inbox::default(), peer: PeerId(u64::MAX) }
    }
}

/// The owner exposes memory, and the engine pulls and pushes.
struct Link {
    owner: End,
    engine: End,
}

impl Link {
    fn new() -> Self {
        Self::with(Keys::User(ours().give(ALICE)), Offered, Offered).expect("connected")
    }

    fn with(keys: Keys, owner: BulkEncryption, engine: BulkEncryption) -> Result<Self, FabricError> {
        let mut link =
            Self { owner: End::new(keys, owner, 20), engine: End::new(Keys::Engine(ours()), engine, 21) };
        link.call()?;
        link.engine.peer = link.request().expect("it arrives");
        Ok(link)
    }

    fn call(&mut self) -> Result<(), FabricError> {
        let (fabric, address) = (self.owner.fabric.clone(), self.engine.fabric.addresses().remove(0));
        self.owner.peer = self.run(fabric.connect(&address))?;
        Ok(())
    }

    fn wire(&self) -> RefMut<'_, Wire> {
        self.engine.tap.wire.borrow_mut()
    }

    fn until<T>(&mut self, mut done: impl FnMut(&mut Self) -> Option<T>) -> T {
        let clock = now();
        loop {
            if let Some(done) = done(self) {
                return done;
            }
            assert!(clock() < Time(20_000_000_000), "timed out");
            for end in [&mut self.owner, &mut self.engine] {
                end.fabric.poll(64, &mut end.inbox);
            }
        }
    }

    fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        self.until(|_| match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => Some(done),
            Poll::Pending => None,
        })
    }

    /// Sends a message to the engine. `None`: the engine ends the connection instead of taking it.
    fn request(&mut self) -> Option<PeerId> {
        self.owner.fabric.send(self.owner.peer, &[b"request"]).expect("sent");
        self.until(|Self { engine: End { inbox, .. }, .. }| match inbox.messages.pop() {
            Some((peer, _)) => Some(Some(peer)),
            None => inbox.closed.pop().map(|_| None),
        })
    }

    /// Sends a message to the owner. False: the owner ends the connection instead of taking it.
    fn reply_with(&mut self, message: &[u8]) -> bool {
        self.engine.fabric.send(self.engine.peer, &[message]).expect("sent");
        self.until(|Self { owner: End { inbox, .. }, .. }| match inbox.messages.pop() {
            Some((_, heard)) => {
                assert!(heard == message && inbox.messages.is_empty());
                Some(true)
            }
            None => inbox.closed.pop().map(|_| false),
        })
    }

    fn reply(&mut self) -> bool {
        self.reply_with(b"reply")
    }

    fn expose(&self, bytes: &[u8], access: Access) -> (Exposed, RemoteBuffer) {
        let exposed =
            self.owner.fabric.expose(self.owner.peer, IoBuffer::copy_of(bytes), access).expect("exposed");
        let remote = self.owner.fabric.remote(&exposed);
        (exposed, remote)
    }

    fn withdraw(&self, exposed: Exposed) -> Vec<u8> {
        self.owner.fabric.withdraw(exposed).as_slice().to_vec()
    }

    /// Into memory that holds data of another tenant.
    fn pull(&mut self, remote: RemoteBuffer, skip: usize, length: usize) -> Result<Vec<u8>, FabricError> {
        let used = IoBuffer::copy_of(&vec![b'#'; length]);
        let (buffer, result) = self.run(self.engine.fabric.read(self.engine.peer, remote, skip as u64, used));
        assert_eq!(buffer.len(), length);
        if let Err(FabricError::Failed(_)) = result {
            assert!(daos_xstream::is_zero(buffer.as_slice()), "a failed pull leaves nothing");
        }
        result.map(|()| buffer.as_slice().to_vec())
    }

    fn push(&mut self, remote: RemoteBuffer, skip: usize, bytes: &[u8]) -> Result<(), FabricError> {
        self.run(self.engine.fabric.write(self.engine.peer, remote, skip as u64, IoBuffer::copy_of(bytes))).1
    }

    /// Moves a text both ways, and says whether the network has seen it.
    fn shows_text(&mut self) -> bool {
        let (source, from) = self.expose(&text(LENGTH), Access::Read);
        let (sink, to) = self.expose(&[0; LENGTH], Access::Write);
        let pulled = self.pull(from, 0, LENGTH).expect("pulled");
        self.push(to, 0, &pulled).expect("pushed");
        assert!(self.reply());
        assert!(self.withdraw(source) == text(LENGTH) && self.withdraw(sink) == text(LENGTH));
        let seen: Vec<_> = self.wire().transfers.drain(..).map(|bytes| is_readable(&bytes)).collect();
        assert!(seen == [true; 2] || seen == [false; 2], "{seen:?}");
        seen[0]
    }
}

#[test]
fn both_sides_agree_or_refuse() {
    for owner in [Off, Offered, Required] {
        for engine in [Off, Offered, Required] {
            match (owner, engine, Link::with(Keys::Engine(ours()), owner, engine)) {
                (Off, Required, refused) | (Required, Off, refused) => {
                    let Err(FabricError::Refused(why)) = refused else { panic!("{owner:?} to {engine:?}") };
                    assert!(why.contains("required") && why.ends_with("bulk_encryption: off"), "{why}");
                }
                (_, _, link) => {
                    assert_eq!(link.expect("connected").shows_text(), owner == Off || engine == Off);
                }
            }
        }
    }
    let Err(FabricError::Refused(why)) = Link::with(Keys::User(ours().give(ALICE)), Off, Required) else {
        panic!("an old client comes in")
    };
    assert!(why.ends_with("update this program"), "{why}");
}

/// The offer is the last byte before the tag of the first message.
#[test]
fn an_offer_cannot_be_stripped() {
    for strips in [true, false] {
        let mut link = Link {
            owner: End::new(Keys::Engine(ours()), Offered, 20),
            engine: End::new(Keys::Engine(ours()), Offered, 21),
        };
        let (owner, address) = (link.owner.fabric.clone(), link.engine.fabric.addresses().remove(0));
        let network = link.owner.tap.network.clone();
        link.owner.tap.wire.borrow_mut().losses = 1;
        let mut call = pin!(owner.connect(&address));
        let mut hello = link.until(|link| {
            assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            link.owner.tap.wire.borrow_mut().messages.pop()
        });
        if strips {
            hello.remove(hello.len() - 17);
        }
        let peer = link.run(network.connect(&address)).expect("connected");
        network.send(peer, &[&hello]).expect("sent");
        assert_eq!(link.run(call).is_err(), strips);
    }
}

#[test]
fn engines_that_have_called_each_other_use_either_handshake() {
    let mut link = Link::with(Keys::Engine(ours()), Required, Required).expect("connected");
    let (sink, to) = link.expose(&[0; LENGTH], Access::Write);
    let (_source, from) = link.expose(&text(LENGTH), Access::Read);
    link.push(to, 0, &text(LENGTH)).expect("pushed");
    link = Link { owner: link.engine, engine: link.owner };
    assert!(!link.shows_text(), "before the second handshake");
    link.call().expect("called back");
    assert!(link.request().is_some() && !link.shows_text(), "after it");
    link = Link { owner: link.engine, engine: link.owner };
    assert_eq!(link.pull(from, 0, LENGTH), Ok(text(LENGTH)));
    assert_eq!(link.withdraw(sink), text(LENGTH));
}

#[test]
fn any_part_can_be_pulled() {
    let (mut link, length) = (Link::new(), (2 << 20) + 5);
    let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
    let (_source, remote) = link.expose(&content, Access::Read);
    for (skip, bytes) in
        [(0, length), (0, 1), (16383, 2), (16384, 16384), (1 << 20, 1 << 20), (length - 1, 1), (7, 0)]
    {
        assert!(
            link.pull(remote, skip, bytes).expect("pulled") == content[skip..skip + bytes],
            "{bytes} at {skip}"
        );
    }
    assert_eq!(link.pull(remote, length, 1), Err(FabricError::NotExposed));
    // A request can name any length, and the engine still holds one chunk for one byte.
    for length in [1 << 40, u64::MAX] {
        assert!(link.pull(RemoteBuffer { length, ..remote }, 0, 1).is_err());
    }
    assert_eq!(link.wire().transfers.last().map(Vec::len), Some(STRIDE));
}

#[test]
fn a_pull_of_changed_moved_or_old_ciphertext_fails() {
    type Change = fn(&mut [u8], &[u8]);
    let changes: [Change; 5] = [
        |run, _| run[0] ^= 1,
        |run, _| run[run.len() - 1] ^= 1,
        |run, _| run[..2 * STRIDE].rotate_left(STRIDE),
        |run, old| run.copy_from_slice(old),
        |run, old| run[STRIDE..2 * STRIDE].copy_from_slice(&old[STRIDE..2 * STRIDE]),
    ];
    for change in changes {
        let mut link = Link::new();
        let [(_first, old), (_second, new)] = [(); 2].map(|()| link.expose(&text(LENGTH), Access::Read));
        link.pull(old, 0, LENGTH).expect("pulled");
        let recorded = link.wire().transfers.remove(0);
        link.wire().change = Some(Box::new(move |run| change(run, &recorded)));
        assert_eq!(
            link.pull(new, 0, LENGTH),
            Err(FabricError::Failed("bulk data was changed on its way".to_owned()))
        );
        link.until(|link| link.engine.inbox.closed.pop());
    }
}

#[test]
fn no_reply_follows_a_push_of_changed_or_old_ciphertext() {
    // The old ciphertext is that of the same text: at the same place, at another offset, or in another exposure.
    for (is_replay, skip, is_same_exposure) in
        [(false, 0, true), (true, 0, true), (true, 5000, true), (true, 0, false)]
    {
        let mut link = Link::new();
        let [first, second] = [(); 2].map(|()| link.expose(&[1; 10_000], Access::Write));
        link.push(first.1, 0, &text(5000)).expect("pushed");
        assert!(link.reply());
        let recorded = link.wire().transfers.remove(0);
        link.wire().change = Some(Box::new(move |bytes| match is_replay {
            true => bytes.copy_from_slice(&recorded),
            false => bytes[4999] ^= 1,
        }));
        let (sink, remote) = if is_same_exposure { first } else { second };
        link.push(remote, skip, &text(5000)).expect("the engine cannot know");
        assert!(!link.reply());
        assert!(daos_xstream::is_zero(&link.withdraw(sink)[skip..skip + 5000]));
    }
}

#[test]
fn a_repeated_push_has_a_key_of_its_own() {
    let mut link = Link::new();
    let (sink, remote) = link.expose(&[1; 100], Access::Write);
    for _ in 0..2 {
        link.push(remote, 0, &text(100)).expect("pushed");
        assert!(link.reply());
    }
    let seen = link.wire().transfers.clone();
    assert!(seen[0] != seen[1] && link.withdraw(sink) == text(100));
}

#[test]
fn only_what_was_pushed_reaches_the_owner() {
    let mut link = Link::new();
    // The memory for ciphertext has been used before.
    assert!(!link.shows_text());
    let (sink, remote) = link.expose(&[1; LENGTH], Access::Write);
    // Anybody on the path has seen the key of the fabric below.
    let raw = RemoteBuffer { offset: 0, ..remote };
    let forged = link.engine.tap.network.write(link.engine.peer, raw, 0, IoBuffer::copy_of(&[2; LENGTH]));
    link.run(forged).1.expect("written");
    link.push(remote, 100, &[3; 50]).expect("pushed");
    assert!(link.reply());
    let late = link.engine.tap.network.write(link.engine.peer, raw, 0, IoBuffer::copy_of(&[2; LENGTH]));
    link.run(late).1.expect("written");
    assert!(link.withdraw(sink) == [&[1; 100][..], &[3; 50], &[1; LENGTH - 150]].concat());
}

#[test]
fn no_reply_follows_a_lost_or_late_note() {
    for (is_late, calls_back) in [(false, false), (true, false), (false, true)] {
        let mut link = Link::with(Keys::Engine(ours()), Offered, Offered).expect("connected");
        let (sink, remote) = link.expose(&[1; 100], Access::Write);
        link.push(remote, 0, &text(100)).expect("pushed");
        link.wire().losses = 1;
        link.engine.fabric.send(link.engine.peer, &[b"the reply to another call"]).expect("sent");
        let note = link.wire().messages.pop().expect("recorded");
        if calls_back {
            // The reply then travels under the keys of the second handshake.
            let (engine, address) = (link.engine.fabric.clone(), link.owner.fabric.addresses().remove(0));
            link.run(engine.connect(&address)).expect("called back");
        }
        link.engine.fabric.send(link.engine.peer, &[b"reply"]).expect("sent");
        if is_late {
            link.engine.tap.network.send(link.engine.peer, &[&note]).expect("sent");
        }
        link.until(|link| link.owner.inbox.closed.pop());
        assert!(link.owner.inbox.messages.is_empty() && link.withdraw(sink) == [1; 100]);
    }
}

#[test]
fn a_repeated_note_and_a_loss_without_pushes_do_no_harm() {
    let mut link = Link::new();
    link.wire().losses = 1;
    link.engine.fabric.send(link.engine.peer, &[b"lost"]).expect("sent");
    assert!(link.reply());
    let (sink, remote) = link.expose(&[1; 100], Access::Write);
    link.push(remote, 0, &[2; 100]).expect("pushed");
    assert!(link.reply());
    let note = link.wire().messages.pop().expect("recorded");
    link.push(remote, 0, &[3; 100]).expect("pushed");
    link.engine.tap.network.send(link.engine.peer, &[&note]).expect("sent");
    assert!(link.reply());
    assert_eq!(link.withdraw(sink), [3; 100]);
    // The owner has given up this call.
    let (sink, remote) = link.expose(&[1; 100], Access::Write);
    link.push(remote, 0, &[2; 100]).expect("pushed");
    drop(sink);
    assert!(link.reply());
}

#[test]
fn notes_ride_on_a_reply_that_has_room() {
    let mut link = Link::new();
    let longest = link.engine.fabric.message_bytes_max();
    for (reply, messages) in [(0, 1), (100, 1), (longest, 2)] {
        let (sink, remote) = link.expose(&[1; 100], Access::Write);
        link.wire().messages.clear();
        (0..4).for_each(|part| link.push(remote, part * 25, WORD).expect("pushed"));
        assert!(link.reply_with(&vec![7; reply]));
        assert_eq!((link.wire().messages.len(), link.withdraw(sink)), (messages, text(100)));
    }
}

#[test]
fn a_peer_that_takes_no_messages_gets_a_limited_number_of_pushes() {
    let mut link = Link::new();
    let (sink, remote) = link.expose(&[1; 1000], Access::Write);
    link.wire().is_busy = true;
    let pushed = (0..1000).take_while(|at| link.push(remote, *at, &[2]).is_ok()).count();
    assert_eq!(pushed, 512);
    assert_eq!(link.engine.fabric.send(link.engine.peer, &[b"reply"]), Err(FabricError::Busy));
    link.wire().is_busy = false;
    assert!(link.reply(), "a message that was not sent is not missing");
    assert!(link.withdraw(sink) == [vec![2; 512], vec![1; 488]].concat());
}

/// A user on the path could prove a key on another user's connection, and got the replies that were under way.
#[test]
fn a_connection_cannot_be_taken_over() {
    let mut link = Link::new();
    let mallory = Keys::User(ours().give(Who { uid: 666, ..ALICE }));
    link.owner = End::on(link.owner.tap.clone(), mallory, Offered);
    link.call().expect("the key is valid");
    assert_eq!(link.request(), None);
}

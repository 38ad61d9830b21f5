//! Whoever copies the storage of this engine, as the services see him.

use std::{pin::Pin, rc::Rc};

use crate::rpc::engine::{CopyReport, CopyTo, Duties};

/// Copies the storage of an engine to others, and keeps copies of theirs. The services say what is to be done.
pub trait CopyKeeper {
    /// So many copies there shall be of this engine's storage.
    fn wanted(&self) -> u8;

    /// How far those are that it was told to make.
    fn reports(&self) -> Vec<CopyReport>;

    /// A number that grows while no device of this engine stands still.
    fn moves(&self) -> u64;

    /// Ranks of engines of whose storage there may be a copy here.
    fn holds(&self) -> Vec<u32>;

    /// Does this from now on, and nothing else.
    fn take_duties(&self, duties: Duties);

    /// The engine is about to serve. Returns when nobody writes to its storage any more who has begun to before this session.
    fn take_turn(&self, session: u64) -> Pin<Box<dyn Future<Output = ()>>>;

    /// Brings all changes from now on to those of these storages that are known to be equal. To be called before the first change.
    fn resume(&self, copies: Vec<CopyTo>) -> Pin<Box<dyn Future<Output = ()>>>;

    /// Returns when the whole copies know that they have all that was written so far.
    fn settle(&self) -> Pin<Box<dyn Future<Output = ()>>>;

    /// The engine serves nobody any more, and the copy may. Returns when whatever is written fails.
    fn rest(&self) -> Pin<Box<dyn Future<Output = ()>>>;

    /// Ends this process, and starts it again: nothing that it knows of its storage is true any more.
    fn restart(&self);
}

/// That one, in the locals of the first xstream. An engine without him has its storage alone.
pub struct Copying(pub Rc<dyn CopyKeeper>);

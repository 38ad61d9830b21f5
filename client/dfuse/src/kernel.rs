//! Reads the kernel's requests, runs each as a task of the client, and answers it.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::Poll,
    time::Duration,
};

use daos_xstream::{Class, Either, Env, Spawn, race, sync::Notify};
use rustix::io::Errno;

use crate::{
    answers::{Opened, Outcome, Reply},
    attributes,
    calls::Call,
    data,
    errors::{EAGAIN, EIO, ENOSYS, ESTALE, Refused},
    files, flags,
    fuse::{
        Malformed, Received, Request,
        abi::{ForgetOne, opcode},
    },
    listing, locks,
    log::warn,
    making, names, nfs,
    nodes::ROOT,
    relay::Relay,
    space,
    tree::Tree,
    xattrs,
};

/// The kernel's side of a mount.
pub struct Kernel {
    relay: Rc<Relay>,
    tree: Rc<Tree>,
    /// How long a request may take.
    patience: Duration,
    /// The last request that needed an engine timed out. The next ones wait a tenth as long.
    is_silent: Cell<bool>,
    /// Calls whose work had to wait and is not done, by the kernel's number for them.
    waiting: RefCell<HashMap<u64, Rc<Call>>>,
    /// Those of them that were given up.
    given_up: RefCell<Vec<Rc<Call>>>,
    /// Why no more requests come, once that is so.
    end: RefCell<Option<io::Result<()>>>,
    /// Signals `end`, an empty `waiting` after it, and the end of a call that was given up.
    changed: Notify,
    has_ended: Cell<bool>,
}

impl Kernel {
    /// Serves the device whenever the client runs.
    pub fn serve(relay: Rc<Relay>, tree: Rc<Tree>, patience: Duration) -> io::Result<Rc<Self>> {
        let kernel = Rc::new(Self {
            relay,
            tree,
            patience,
            is_silent: Cell::new(false),
            waiting: RefCell::default(),
            given_up: RefCell::default(),
            end: RefCell::default(),
            changed: Notify::new(),
            has_ended: Cell::new(false),
        });
        let taker = kernel.clone();
        kernel.relay.start(Rc::new(move |received| taker.take(received)))?;
        Ok(kernel)
    }

    /// Returns when the file system is unmounted.
    pub async fn unmounted(&self) -> io::Result<()> {
        loop {
            if let Some(end) = self.end.take() {
                return end;
            }
            self.changed.notified().await;
        }
    }

    /// Returns when all work of an unmounted file system is done.
    pub async fn drained(&self) {
        while !self.waiting.borrow().is_empty() {
            self.changed.notified().await;
        }
    }

    fn take(self: &Rc<Self>, received: io::Result<Received>) {
        let end = match received {
            Ok(Received::Nothing) => return,
            Ok(Received::Request(request)) => return self.dispatch(request),
            Ok(Received::End) => Ok(()),
            Err(error) => Err(error),
        };
        self.has_ended.set(true);
        self.end.replace(Some(end));
        self.changed.notify_all();
    }

    fn dispatch(self: &Rc<Self>, request: Request) {
        match request.header.opcode {
            // These take no answer, so a malformed one cannot be refused.
            opcode::FORGET | opcode::BATCH_FORGET | opcode::INTERRUPT => drop(self.note(&request)),
            opcode::LOOKUP => self.start(request, names::lookup),
            opcode::LINK => self.start(request, names::link),
            opcode::UNLINK | opcode::RMDIR => self.start(request, names::remove),
            opcode::RENAME | opcode::RENAME2 => self.start(request, names::rename),
            opcode::MKNOD | opcode::MKDIR | opcode::SYMLINK => self.start(request, making::make),
            opcode::CREATE => self.start(request, making::create),
            opcode::TMPFILE => self.start(request, making::create_unnamed),
            opcode::GETATTR => self.start(request, attributes::get),
            opcode::SETATTR => self.start(request, attributes::set),
            opcode::READLINK => self.start(request, attributes::readlink),
            opcode::ACCESS => self.start(request, attributes::access),
            opcode::OPEN => self.start(request, files::open),
            opcode::FLUSH => self.start(request, files::flush),
            opcode::RELEASE => self.start(request, files::release),
            opcode::READ => self.start(request, data::read),
            opcode::WRITE => self.start(request, data::write),
            opcode::FSYNC => self.start(request, data::sync),
            opcode::FSYNCDIR | opcode::SYNCFS => self.start(request, data::sync_all),
            opcode::FALLOCATE => self.start(request, data::allocate),
            opcode::LSEEK => self.start(request, data::seek),
            opcode::OPENDIR => self.start(request, listing::open),
            opcode::READDIR | opcode::READDIRPLUS => self.start(request, listing::read),
            opcode::RELEASEDIR => self.start(request, listing::release),
            opcode::GETXATTR => self.start(request, xattrs::get),
            opcode::LISTXATTR => self.start(request, xattrs::list),
            opcode::SETXATTR => self.start(request, xattrs::set),
            opcode::REMOVEXATTR => self.start(request, xattrs::remove),
            opcode::GETLK => self.start(request, locks::test),
            opcode::SETLK | opcode::SETLKW => self.start(request, locks::set),
            opcode::IOCTL => self.start(request, flags::ioctl),
            opcode::STATFS => self.start(request, space::statfs),
            _ => drop(self.refuse(request.header.unique, ENOSYS)),
        }
    }

    fn note(&self, request: &Request) -> Result<(), Malformed> {
        let mut arguments = request.arguments();
        match request.header.opcode {
            opcode::FORGET => self.tree.forget(request.header.node, arguments.take()?),
            opcode::BATCH_FORGET => {
                let [count, _]: [u32; 2] = arguments.take()?;
                for _ in 0..count {
                    let ForgetOne { node, lookups } = arguments.take()?;
                    self.tree.forget(node, lookups);
                }
            }
            _ => match self.waiting.borrow().get(&arguments.take()?) {
                Some(call) => call.interrupt(self.tree.now()),
                // The kernel sends it again, unless the call has its answer by then.
                None if self.relay.may_be_late() => drop(self.refuse(request.header.unique, EAGAIN)),
                None => {}
            },
        }
        Ok(())
    }

    fn start(self: &Rc<Self>, request: Request, work: impl AsyncFnOnce(&Tree, &Call) -> Outcome + 'static) {
        let (kernel, call) = (self.clone(), Rc::new(Call::new(request, self.tree.now())));
        self.tree.env.scheduler().spawn(Class::Foreground, "request", async move {
            let tree = &*kernel.tree;
            let work = pin!(async {
                // After an eviction all other nodes are stale, so the kernel comes back to the root.
                if call.node() == ROOT && tree.session().is_lost() {
                    Box::pin(tree.reconnect()).await?;
                }
                while kernel.follows_given_up(&call) && !call.is_given_up() {
                    kernel.changed.notified().await;
                }
                if call.is_given_up() {
                    return Err(EIO);
                }
                let mut outcome = work(tree, &call).await;
                if outcome.is_ok() && nfs::must_be_stable(tree, &call) {
                    outcome = Box::pin(kernel.once_stored(outcome)).await;
                }
                if let Some(twin) = call.changed_nodes().next().and_then(|node| tree.nodes.twin(node)) {
                    twin.pages.distrust();
                    tree.invalidator.drop_attributes(twin.number).await;
                }
                let follows_path = call.header().opcode == opcode::LOOKUP || call.is_stat_of_root();
                // This call was the first to learn of an eviction.
                outcome.map_err(
                    |refused| if follows_path && tree.session().is_lost() { ESTALE } else { refused },
                )
            });
            kernel.finish(&call, work).await;
        });
    }

    /// Stores all that the mount has gathered. If that fails, the error takes the place of `outcome`.
    async fn once_stored(&self, outcome: Outcome) -> Outcome {
        let Err(error) = self.tree.session().top.fs.sync_all().await else { return outcome };
        self.undo(outcome).await;
        Err(error.into())
    }

    /// Whether a change that was given up could land after this one.
    fn follows_given_up(&self, call: &Call) -> bool {
        let meets = |earlier: &Rc<Call>| {
            earlier.changed_nodes().any(|node| call.changed_nodes().any(|own| own == node))
        };
        self.given_up.borrow().iter().any(meets)
    }

    /// Runs the work of a call to its end. The kernel gets the result, or an error if the call is given up before.
    async fn finish(&self, call: &Rc<Call>, mut work: Pin<&mut dyn Future<Output = Outcome>>) {
        let unique = call.header().unique;
        if let Poll::Ready(mut outcome) = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await {
            if !self.send(unique, &mut outcome).await {
                self.undo(outcome).await;
            }
            return;
        }
        self.waiting.borrow_mut().insert(unique, call.clone());
        let patience = if self.is_silent.get() { self.patience / 10 } else { self.patience };
        // The root's attributes come from memory after a while.
        let patience = if call.is_stat_of_root() { patience + attributes::ROOT_PATIENCE } else { patience };
        let (outcome, is_heard) =
            match race(work.as_mut(), call.give_up(self.tree.env.clock(), patience)).await {
                Either::First(mut outcome) => {
                    let is_heard = self.send(unique, &mut outcome).await;
                    (outcome, is_heard)
                }
                Either::Second(refused) => {
                    self.is_silent.set(self.is_silent.get() || refused == EIO);
                    self.refuse(unique, refused);
                    self.given_up.borrow_mut().push(call.clone());
                    let outcome = work.await;
                    self.given_up.borrow_mut().retain(|other| !Rc::ptr_eq(other, call));
                    self.changed.notify_all();
                    (outcome, false)
                }
            };
        if outcome.is_ok() && !call.is_stat_of_root() {
            self.is_silent.set(false);
        }
        if !is_heard {
            self.undo(outcome).await;
        }
        self.waiting.borrow_mut().remove(&unique);
        if self.has_ended.get() {
            self.changed.notify_all();
        }
    }

    /// Answers. Returns whether the kernel took the answer.
    async fn send(&self, unique: u64, outcome: &mut Outcome) -> bool {
        match outcome {
            Err(refused) => self.refuse(unique, *refused),
            Ok(reply) => is_heard(match reply.data.take() {
                Some(data) => self.relay.answer(unique, &data.parts).await,
                None => self.relay.device.answer(unique, Ok(&reply.body)),
            }),
        }
    }

    /// The same with an error.
    fn refuse(&self, unique: u64, refused: Refused) -> bool {
        is_heard(self.relay.device.answer(unique, Err(refused.number())))
    }

    /// Takes back what the kernel would have forgotten or released later, had it got the answer.
    async fn undo(&self, outcome: Outcome) {
        let Ok(Reply { lookups, opened, .. }) = outcome else { return };
        match opened {
            Some(Opened::File(handle)) => drop(Box::pin(files::close(&self.tree, handle)).await),
            Some(Opened::Folder(handle)) => drop(self.tree.listings.remove(handle)),
            None => {}
        }
        for node in lookups {
            self.tree.forget(node, 1);
        }
    }
}

fn is_heard(answered: Result<(), Errno>) -> bool {
    match answered {
        Ok(()) => return true,
        // The request was aborted, or the mount has ended.
        Err(Errno::NOENT | Errno::NODEV) => {}
        Err(error) => warn(&format!("dfuse: the kernel refused an answer: {error}")),
    }
    false
}

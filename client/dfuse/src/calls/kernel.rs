//! Reads the kernel's requests, runs each as a task of the client, and answers it.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::Poll,
};

use daos_xstream::{Class, Either, Env, Spawn, race, sync::Notify};
use rustix::io::Errno;

use crate::{
    calls::{
        Call, attributes, data, files, flags, listing, locks, making, names, nfs, resent, space, usage,
        xattrs,
    },
    errors::{EAGAIN, EINTR, EIO, ENOSYS, ESTALE, PARKED, Refused},
    fuse::{
        Device, Malformed, Received, Request,
        abi::{ForgetOne, feature, opcode},
    },
    log::warn,
    process::relay::Relay,
    state::{
        answers::{Opened, Outcome, Reply},
        nodes::ROOT,
        parking::Parked,
        requests::Requests,
        tree::Tree,
    },
};

/// The kernel's side of a mount.
pub struct Kernel {
    pub relay: Rc<Relay>,
    pub tree: Rc<Tree>,
    /// The last request that needed an engine timed out. The next ones wait a tenth as long.
    is_silent: Cell<bool>,
    /// Calls whose task has not ended.
    under_way: Cell<usize>,
    /// Calls whose work had to wait and is not done, by the kernel's number for them.
    waiting: RefCell<HashMap<u64, Rc<Call>>>,
    /// Those of them that were given up.
    given_up: RefCell<Vec<Rc<Call>>>,
    /// Why no more requests come, once that is so.
    end: RefCell<Option<io::Result<()>>>,
    /// Signals `end`, an empty `waiting` after it, and the end of a call that was given up.
    changed: Notify,
    has_ended: Cell<bool>,
    requests: Requests,
}

impl Kernel {
    /// Serves the device whenever the client runs.
    pub fn serve(device: Device, tree: Rc<Tree>) -> io::Result<Rc<Self>> {
        let kernel = Rc::new(Self {
            relay: Relay::new(device, tree.client.clone()),
            tree,
            under_way: Cell::new(0),
            is_silent: Cell::new(false),
            waiting: RefCell::default(),
            given_up: RefCell::default(),
            end: RefCell::default(),
            changed: Notify::new(),
            has_ended: Cell::new(false),
            requests: Requests::default(),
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

    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Whether no call is under way, and none begins unless the client runs.
    pub fn is_idle(&self) -> bool {
        self.under_way.get() == 0 && self.relay.has_no_readers()
    }

    /// Begins requests that were parked.
    pub fn run(self: &Rc<Self>, parked: Vec<Parked>) {
        if let Some(last) = parked.last() {
            self.note_read(last.request.header.unique, || {
                parked.iter().map(|parked| parked.request.header.unique).collect()
            });
        }
        for Parked { request, is_interrupted, had_no_locks } in parked {
            // The server before this one may have read it, so the heads lack it.
            if request.header.opcode == opcode::RELEASE
                && let Ok(Ok(file)) = request.arguments().take().map(|handle| self.tree.files.get(handle))
            {
                self.tree.ledger.free(file.slot.take());
            }
            let call = Rc::new(Call::new(request, self.tree.now()));
            call.had_no_locks.set(had_no_locks);
            if is_interrupted {
                call.interrupt(self.tree.now());
            }
            self.dispatch(call);
        }
    }

    /// `parked` gives the numbers of the requests that have not begun.
    #[inline]
    fn note_read(&self, unique: u64, parked: impl FnOnce() -> Vec<u64>) {
        if !self.tree.features.has(feature::HAS_RESEND) {
            let waiting =
                || Vec::from_iter(self.waiting.borrow().keys().copied()).into_iter().chain(parked());
            self.requests.note(&self.tree.ledger, unique, waiting);
        }
    }

    fn arrive(self: &Rc<Self>, request: Request) {
        // An interrupt has the number of its call, and a bit more.
        if request.header.opcode != opcode::INTERRUPT {
            self.note_read(request.header.unique, || self.tree.parking.numbers());
        }
        match request.header.opcode {
            // These take no answer, so a malformed one cannot be refused.
            opcode::FORGET | opcode::BATCH_FORGET | opcode::INTERRUPT => drop(self.note(&request)),
            _ if self.tree.parking.is_on() => self.tree.parking.add(request, false),
            _ => {
                let now = self.tree.now();
                self.tree.nodes.rest_some(now);
                self.dispatch(Rc::new(Call::new(request, now)));
            }
        }
    }

    fn take(self: &Rc<Self>, received: io::Result<Received>) {
        let end = match received {
            Ok(Received::Nothing) => return,
            Ok(Received::Request(request)) => return self.arrive(request),
            Ok(Received::End) => Ok(()),
            Err(error) => Err(error),
        };
        self.has_ended.set(true);
        self.end.replace(Some(end));
        self.changed.notify_all();
    }

    fn dispatch(self: &Rc<Self>, call: Rc<Call>) {
        match call.header().opcode {
            opcode::LOOKUP => self.start(call, names::lookup),
            opcode::LINK => self.start(call, names::link),
            opcode::UNLINK | opcode::RMDIR => self.start(call, names::remove),
            opcode::RENAME | opcode::RENAME2 => self.start(call, names::rename),
            opcode::MKNOD | opcode::MKDIR | opcode::SYMLINK => self.start(call, making::make),
            opcode::CREATE => self.start(call, making::create),
            opcode::TMPFILE => self.start(call, making::create_unnamed),
            opcode::GETATTR => self.start(call, attributes::get),
            opcode::SETATTR => self.start(call, attributes::set),
            opcode::READLINK => self.start(call, attributes::readlink),
            opcode::ACCESS => self.start(call, attributes::access),
            // The kernel then sends neither again.
            opcode::OPEN | opcode::FLUSH if self.tree.is_without_opens => {
                self.refuse(call.header().unique, ENOSYS);
            }
            opcode::OPEN => self.start(call, files::open),
            opcode::FLUSH => self.start(call, files::flush),
            opcode::RELEASE => self.start(call, files::release),
            opcode::READ => self.start(call, data::read),
            opcode::WRITE => self.start(call, data::write),
            opcode::FSYNC => self.start(call, data::sync),
            opcode::FSYNCDIR | opcode::SYNCFS => self.start(call, data::sync_all),
            opcode::FALLOCATE => self.start(call, data::allocate),
            opcode::LSEEK => self.start(call, data::seek),
            opcode::OPENDIR => self.start(call, listing::open),
            opcode::READDIR | opcode::READDIRPLUS => self.start(call, listing::read),
            opcode::RELEASEDIR => self.start(call, listing::release),
            opcode::GETXATTR => self.start(call, xattrs::get),
            opcode::LISTXATTR => self.start(call, xattrs::list),
            opcode::SETXATTR => self.start(call, xattrs::set),
            opcode::REMOVEXATTR => self.start(call, xattrs::remove),
            opcode::GETLK => self.start(call, locks::test),
            opcode::SETLK | opcode::SETLKW => self.start(call, locks::set),
            opcode::IOCTL => self.start(call, flags::ioctl),
            opcode::STATFS => self.start(call, space::statfs),
            _ => drop(self.refuse(call.header().unique, ENOSYS)),
        }
    }

    /// The kernel takes back lookups of a node.
    fn forget(self: &Rc<Self>, number: u64, lookups: u64) {
        let Some(entry) = self.tree.forget(number, lookups).filter(|entry| entry.opens.get() > 0) else {
            return;
        };
        // A killed server has taken their `RELEASE` with it.
        let kernel = self.clone();
        self.under_way.update(|calls| calls + 1);
        self.tree.env.scheduler().spawn(Class::Foreground, "close forgotten files", async move {
            let tree = &*kernel.tree;
            for handle in tree.files.all() {
                if tree.files.get(handle).is_ok_and(|file| Rc::ptr_eq(&file.entry, &entry)) {
                    let _ = files::close(tree, handle).await;
                }
            }
            kernel.under_way.update(|calls| calls - 1);
        });
    }

    fn note(self: &Rc<Self>, request: &Request) -> Result<(), Malformed> {
        let mut arguments = request.arguments();
        match request.header.opcode {
            opcode::FORGET => self.forget(request.header.node, arguments.take()?),
            opcode::BATCH_FORGET => {
                let [count, _]: [u32; 2] = arguments.take()?;
                for _ in 0..count {
                    let ForgetOne { node, lookups } = arguments.take()?;
                    self.forget(node, lookups);
                }
            }
            _ => {
                let (unique, waiting) = (arguments.take()?, self.waiting.borrow());
                match waiting.get(&unique) {
                    Some(call) => call.interrupt(self.tree.now()),
                    None if self.tree.parking.interrupt(unique) => {}
                    // Its task may not have begun. The kernel sends it again, unless the call has its answer by then.
                    None if self.relay.may_be_late() || self.under_way.get() > waiting.len() => {
                        self.refuse(request.header.unique, EAGAIN);
                    }
                    // It has its answer, unless a killed server has read it and left no record.
                    None => drop(self.refuse(unique, EINTR)),
                }
            }
        }
        Ok(())
    }

    fn start(self: &Rc<Self>, call: Rc<Call>, work: impl AsyncFn(&Tree, &Call) -> Outcome + 'static) {
        let kernel = self.clone();
        self.under_way.update(|calls| calls + 1);
        self.tree.env.scheduler().spawn(Class::Foreground, "request", async move {
            let tree = &*kernel.tree;
            let work = pin!(async {
                // After an eviction all other nodes are stale, so the kernel comes back to the root.
                if (call.node() == ROOT || tree.is_without_opens) && tree.session().is_lost() {
                    Box::pin(tree.reconnect()).await?;
                }
                if call.is_resent() {
                    Box::pin(resent::admit(tree, &call)).await?;
                }
                while kernel.follows_given_up(&call) && !call.is_given_up() {
                    kernel.changed.notified().await;
                }
                if call.is_given_up() {
                    return Err(EIO);
                }
                let mut may_repeat = tree.is_without_opens;
                let mut outcome = loop {
                    let session = may_repeat.then(|| tree.session());
                    match (work(tree, &call).await, session) {
                        (Err(EIO), Some(session))
                            if matches!(Box::pin(session.say_hello()).await, Ok(false)) =>
                        {
                            Box::pin(tree.reconnect()).await?;
                            may_repeat = false;
                        }
                        (outcome, _) => break outcome,
                    }
                };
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
            kernel.finish(&call, pin!(usage::metered(tree, &call, work))).await;
            kernel.under_way.update(|calls| calls - 1);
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
        let patience = self.tree.settings.timeout / if self.is_silent.get() { 10 } else { 1 };
        // The root's attributes come from memory after a while.
        let patience = if call.is_stat_of_root() { patience + attributes::ROOT_PATIENCE } else { patience };
        let (outcome, is_heard) =
            match race(work.as_mut(), call.give_up(self.tree.env.clock(), patience)).await {
                Either::First(Err(PARKED)) => {
                    self.tree.parking.add(call.request().clone(), call.had_no_locks.get());
                    (Err(PARKED), false)
                }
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

//! Files that stay usable while others remove or move them: their [`users`], the [`notes`] left for those, and the [`ledger`] that limits both.
//! Long appends take [`turns`], and a writer is alone while its entry is [`unread`]. [`vpools`] has the tables of each.

use daos_dsm::rpc::object::{Granted, Open, flags};
use daos_dsm_target::Access;
use std::{cell::OnceCell, rc::Rc};

use daos_dsm::rpc::{
    Malformed,
    object::{FileOfEntry, ObjectRequest, TransactPart, UseOf},
    object_procedure,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{Chore, Failed, Handle, Reservation, UseHost, UseModule, UseTable, Uses};
use daos_types::Epoch;
use daos_vos::{Batch, Error, Pool};
use daos_xstream::{Defect, Env, sync::Semaphore};
use uuid::Uuid;

use self::{ledger::Ledger, table::Users, vpools::Vpools};

mod ledger;
mod notes;
mod table;
mod turns;
mod unread;
mod users;
mod vpools;
mod walks;

pub use turns::UNTAKEN_TURN;
pub use unread::{REARMED_MARK, UNNOTICED_READER};
pub use walks::{EARLY_WIDTH_REMOVAL, NARROW_REMOVAL};

/// A vpool opens without its stored notes. Files that were removed while open then keep their space for ever.
pub const UNREAD_NOTES: Defect = Defect::Named("unread-notes");
/// A canary: a request to open begins its use although the end of that use has overtaken it.
pub const OVERTAKEN_OPEN: Defect = Defect::Named("overtaken-open");
/// A canary: a client that stores a size misses a writer that has come and gone since it asked the array.
pub const UNNOTICED_USE: Defect = Defect::Named("unnoticed-use");
/// A canary: the data of a file is removed before the transaction that removes the file is on media.
pub const UNSTORED_NOTE: Defect = Defect::Named("unstored-note");
/// A canary: a crash forgets the use of a client that has just written to its file.
pub const UNSTORED_WRITER: Defect = Defect::Named("unstored-writer");

/// Has every target of this xstream keep uses and notes.
pub fn offer<E: Env>(env: &E) {
    let ledger = OnceCell::new();
    let attach = move |host: UseHost<E>| -> Rc<dyn Uses<E>> {
        let ledger = Rc::clone(ledger.get_or_init(|| Ledger::new(host.limits())));
        let wide_removals = Semaphore::new(walks::WIDE_AT_ONCE);
        Rc::new(OpenFiles {
            env: host.env().clone(),
            host: Rc::new(host),
            wide_removals,
            ledger,
            vpools: Rc::default(),
        })
    };
    env.locals().insert(Rc::new(UseModule { attach: Box::new(attach), put_note: notes::put_note }));
}

/// The open files of one target.
#[derive(Clone)]
struct OpenFiles<E: Env> {
    env: E,
    host: Rc<UseHost<E>>,
    wide_removals: Rc<Semaphore>,
    /// That of the xstream.
    ledger: Rc<Ledger>,
    vpools: Rc<Vpools>,
}

impl<E: Env> Uses<E> for OpenFiles<E> {
    fn new_table(&self) -> Rc<dyn UseTable> {
        self.new_tables(Users::new(&self.ledger))
    }

    fn load<'a>(&'a self, vpool: &'a Pool<E>) -> Chore<'a, Result<Rc<dyn UseTable>, Error>> {
        Box::pin(async move { Ok(self.new_tables(Users::load(vpool, &self.ledger).await?)) })
    }

    fn run(self: Rc<Self>) -> Chore<'static, ()> {
        Box::pin(async move { self.keep_writing().await })
    }

    fn close(&self, pool: Uuid) -> Chore<'_, ()> {
        Box::pin(self.write_last_uses(pool))
    }

    fn look_after(&self, pool: Uuid) -> Chore<'_, Result<(), Refusal>> {
        Box::pin(self.look_after_uses(pool))
    }

    fn roll_back(&self, pool: Uuid, container: Uuid) -> Chore<'_, Result<(), Refusal>> {
        Box::pin(async move {
            self.forget_notes(pool, container).await?;
            self.tables_of(pool).map(|tables| tables.unread.disarm_all(container))
        })
    }

    fn container_destroyed(&self, pool: Uuid, container: Uuid) {
        self.forget_uses(pool, container);
    }

    fn stored_bytes(&self, pool: Uuid, container: Uuid) -> u64 {
        self.weight_of_uses(pool, container)
    }

    fn handle_installed(&self, handle: &Handle<E>) {
        self.identify(handle);
    }

    fn handle_revoked(&self, handle: Uuid) {
        self.end_uses_soon(handle);
    }

    fn change(&self, handle: &Handle<E>, procedure: u8, uses: &[UseOf]) -> Result<Vec<u8>, Failed> {
        match (procedure, uses) {
            (object_procedure::BEGIN_USE, [of]) => Ok(self.begin_use(handle, *of)?),
            (object_procedure::BEGIN_USE, _) => Err(Refusal::from(Malformed("more than one use")).into()),
            _ => uses.iter().try_for_each(|of| self.end_use(handle, *of)).map(|()| Vec::new()),
        }
    }

    fn file_of<'a>(&self, entry: &mut dyn Iterator<Item = (&'a [u8], &'a [u8])>) -> Option<FileOfEntry> {
        daos_dsp_format::stored::file_of_entry(entry)
    }

    fn grant(
        &self,
        handle: &Handle<E>,
        access: &Access<'_>,
        open: Open,
        file: Option<FileOfEntry>,
    ) -> Granted {
        let is_home = |file: &FileOfEntry| file.home.is_some() && file.home == self.host.ordinal(handle.pool);
        let used = match open.begins {
            true => self.open_object(handle, open.user, file.filter(is_home).map(|file| file.object)),
            false => None,
        };
        let is_promised = file.is_some_and(|file| !open.begins || used == Some(file.object))
            && self.host.gate(handle.pool).is_some_and(|gate| gate.promise(access, open));
        Granted { used, is_promised }
    }

    fn check(&self, at: (Uuid, Uuid), request: &ObjectRequest<'_>, leaves_note: bool) -> Result<(), Failed> {
        if leaves_note {
            self.check_note(at, request.object())?;
        }
        self.check_turn(at, request)?;
        self.check_unused(at, request)
    }

    fn check_last(
        &self,
        (pool, container): (Uuid, Uuid),
        request: &ObjectRequest<'_>,
    ) -> Result<(), Refusal> {
        if request.has(flags::UNREAD) {
            self.tables_of(pool)?.unread.check(container, request)?;
        }
        if request.has(flags::ARMS) {
            self.tables_of(pool)?.unread.check_turn(container, request, self.env.clock())?;
        }
        Ok(())
    }

    fn store_writers(&self, handle: &Handle<E>, parts: &[TransactPart<'_>]) -> Result<(), Failed> {
        let mut writers = parts.iter().flat_map(TransactPart::writers);
        match (writers.next(), writers.next()) {
            (None, _) => Ok(()),
            (Some(of), None) => self.store_writer(handle, of),
            _ => Err(Refusal::from(Malformed("a transaction stores more than one use")).into()),
        }
    }

    fn admit(
        &self,
        handle: &Handle<E>,
        (tx, oldest): (&mut Batch<'_, '_, '_>, Epoch),
        parts: &[TransactPart<'_>],
    ) -> Result<(), Failed> {
        drop(self.reserve_notes((handle.pool, handle.container_uuid()), parts)?);
        parts.iter().flat_map(TransactPart::uses).try_for_each(|of| self.check_use(handle, of))?;
        parts
            .iter()
            .flat_map(TransactPart::ended_uses)
            .try_for_each(|of| self.remove_stored_use(handle, (tx, oldest), of))
    }

    fn reserve(&self, at: (Uuid, Uuid), parts: &[TransactPart<'_>]) -> Result<Option<Reservation>, Refusal> {
        let charges = self.reserve_notes(at, parts)?;
        Ok((!charges.is_empty()).then(|| Box::new(charges) as Reservation))
    }

    fn made(&self, at: (Uuid, Uuid), parts: &[TransactPart<'_>]) {
        self.take_notes(at, parts);
        self.pass_turns(at, parts);
    }

    fn change_uses(&self, handle: &Handle<E>, parts: &[TransactPart<'_>], is_new: bool) {
        if (is_new || self.env.has_defect(REARMED_MARK))
            && parts.iter().any(|part| part.request.has(flags::ARMS | flags::UNREAD))
            && let Ok(tables) = self.tables_of(handle.pool)
        {
            tables.unread.made(handle.container_uuid(), parts, self.env.clock());
        }
        for of in parts.iter().flat_map(TransactPart::uses) {
            // A call that is repeated may be about what others have removed since. Its user finds that out.
            let _ = self.begin_use(handle, of);
        }
        parts.iter().flat_map(TransactPart::ended_uses).for_each(|of| self.end_use_soon(handle, of, is_new));
    }
}

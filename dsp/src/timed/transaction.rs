//! A transaction that is built piece by piece, and owns the bytes of its steps.

use bumpalo::Bump;
use daos_dsr::client::{Change, Condition, DsrError, Punch, Record, Step, TargetObjects};

use crate::{
    FsError,
    directory::{Place, entry::Read},
    format::{inode::ALL, stored::Stored},
    fs::Store,
    timed::reserve::NOTHING,
};

/// Steps whose bytes lie in an arena.
pub(crate) struct Transaction<'a> {
    arena: &'a Bump,
    steps: Vec<Step<'a>>,
    /// See [`add_ahead`](Self::add_ahead).
    ahead: Vec<Step<'a>>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(arena: &'a Bump) -> Self {
        Self { arena, steps: Vec::new(), ahead: Vec::new() }
    }

    pub(crate) fn add(&mut self, step: &Step<'_>) {
        self.steps.push(copy(self.arena, step));
    }

    /// Adds a step that is made before the others, in another transaction. If it is refused, the commit fails with that refusal.
    /// It must change nothing that a reader sees, because it stays if the other steps are refused.
    pub(crate) fn add_ahead(&mut self, step: &Step<'_>) {
        self.ahead.push(copy(self.arena, step));
    }

    /// Adds a step below the dkey of a place.
    pub(crate) fn at<T: TargetObjects>(
        &mut self,
        place: &Place<T>,
        conditions: Vec<Condition<'_>>,
        change: Change<'_>,
    ) -> Result<(), FsError> {
        self.add(&place.document.step(&place.dkey, conditions, change)?);
        Ok(())
    }

    /// Adds the step that takes an entry from its place, to be put elsewhere. It has these records, as its conditions say.
    /// Only a removal punches the dkey, so [`Fs::removals`](crate::Fs::removals) tells both apart.
    pub(crate) fn take<T: TargetObjects>(
        &mut self,
        place: &Place<T>,
        stored: &Stored,
        conditions: Vec<Condition<'_>>,
    ) -> Result<(), FsError> {
        let akeys = Vec::from_iter(stored.records().into_iter().map(|(akey, _)| akey));
        self.at(place, conditions, Change::Remove(Punch::Akeys(&place.dkey, &akeys)))
    }

    /// The same for the name of an inode that was read with all its akeys.
    pub(crate) fn take_name<T: Store>(&mut self, entry: &Read<T>) -> Result<(), FsError> {
        let stored = entry.pointer.as_ref().map_or(&entry.stored, |(_, pointer)| pointer);
        self.take(entry.name_at(), stored, entry.same_name(&ALL))
    }

    /// Adds the step that removes an entry.
    pub(crate) fn remove<T: TargetObjects>(
        &mut self,
        place: &Place<T>,
        conditions: Vec<Condition<'_>>,
    ) -> Result<(), FsError> {
        self.at(place, conditions, Change::Remove(Punch::Dkey(&place.dkey)))
    }

    /// Whether all steps so far lie on the target at this ordinal.
    pub(crate) fn is_at(&self, ordinal: u32) -> bool {
        self.steps.iter().all(|step| step.at.ordinal == ordinal)
    }

    /// The values that its conditions expect, one after the other.
    pub(crate) fn expected_values(&self) -> Vec<u8> {
        let value = |condition: &Condition<'a>| match *condition {
            Condition::Holds(_, value) => value,
            _ => &[],
        };
        self.steps.iter().flat_map(|step| &step.conditions).flat_map(value).copied().collect()
    }

    async fn commit_ahead(&self, targets: &impl TargetObjects) -> Result<(), DsrError> {
        for steps in self.ahead.chunks(targets.parts_max()) {
            // Boxed: the futures of all other commits stay small.
            Box::pin(targets.transact(steps)).await?;
        }
        Ok(())
    }

    pub(crate) async fn commit(&self, targets: &impl TargetObjects) -> Result<(), DsrError> {
        self.commit_ahead(targets).await?;
        targets.transact(&self.steps).await
    }

    /// Commits so that each vpool that sets a value may use its [reserve](crate::timed::reserve).
    pub(crate) async fn commit_removing(&self, targets: &impl TargetObjects) -> Result<(), DsrError> {
        let mut steps: Vec<_> = self.steps.iter().map(|step| copy(self.arena, step)).collect();
        for set in self.steps.iter().filter(|step| matches!(step.change, Change::Set(_))) {
            let removes = |step: &Step<'_>| matches!(step.change, Change::Remove(_));
            if !steps.iter().any(|step| step.at.ordinal == set.at.ordinal && removes(step)) {
                let change = Change::Remove(Punch::Akeys(set.dkey, NOTHING));
                steps.push(Step { at: set.at, dkey: set.dkey, conditions: Vec::new(), change });
            }
        }
        self.commit_ahead(targets).await?;
        targets.transact(&steps).await
    }

    /// Commits with [flags](daos_dsm::rpc::object::flags::SOLE) for the first steps.
    pub(crate) async fn commit_sole(
        &self,
        targets: &impl TargetObjects,
        sole: &[u16],
    ) -> Result<(), DsrError> {
        self.commit_ahead(targets).await?;
        targets.transact_sole(&self.steps, sole).await
    }

    pub(crate) async fn commit_adding(&self, targets: &impl TargetObjects) -> Result<(), DsrError> {
        self.commit_ahead(targets).await?;
        targets.transact_adding(&self.steps).await
    }
}

fn copy<'a>(arena: &'a Bump, step: &Step<'_>) -> Step<'a> {
    let bytes = |bytes: &[u8]| -> &'a [u8] { arena.alloc_slice_copy(bytes) };
    let keys =
        |keys: &[&[u8]]| -> &'a [&'a [u8]] { arena.alloc_slice_fill_iter(keys.iter().map(|key| bytes(key))) };
    let condition = |condition: &Condition<'_>| match *condition {
        Condition::Holds(key, value) => Condition::Holds(bytes(key), bytes(value)),
        Condition::Free(key) => Condition::Free(bytes(key)),
        Condition::AtMost(key, number) => Condition::AtMost(bytes(key), number),
        Condition::Empty => Condition::Empty,
        Condition::Unused(but) => Condition::Unused(but),
        Condition::Used(user) => Condition::Used(user),
        Condition::Writes(user) => Condition::Writes(user),
        Condition::EndsBy(end) => Condition::EndsBy(end),
        Condition::Appends(number, goes_on) => Condition::Appends(number, goes_on),
    };
    let change = match step.change {
        Change::Nothing => Change::Nothing,
        Change::Set(records) => {
            let record = |(key, value): &Record<'_>| (bytes(key), bytes(value));
            Change::Set(arena.alloc_slice_fill_iter(records.iter().map(record)))
        }
        Change::Write(offset, data) => Change::Write(offset, bytes(data)),
        Change::Remove(punch) => Change::Remove(match punch {
            Punch::Object => Punch::Object,
            Punch::Key(key) => Punch::Key(bytes(key)),
            Punch::Keys(all) => Punch::Keys(keys(all)),
            Punch::Dkey(dkey) => Punch::Dkey(bytes(dkey)),
            Punch::Akeys(dkey, all) => Punch::Akeys(bytes(dkey), keys(all)),
            Punch::Range(start, end) => Punch::Range(start, end),
        }),
        Change::Note(told, removal) => {
            // The arena drops nothing, and a step without conditions owns nothing.
            assert!(removal.iter().all(|step| step.conditions.is_empty()), "a removal with conditions");
            Change::Note(
                bytes(told),
                arena.alloc_slice_fill_iter(removal.iter().map(|step| copy(arena, step))),
            )
        }
    };
    Step {
        at: step.at,
        dkey: bytes(step.dkey),
        conditions: step.conditions.iter().map(condition).collect(),
        change,
    }
}

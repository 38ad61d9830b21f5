//! Turns the steps of a transaction into the parts of a request, and chooses the vpool that leads it.

use daos_dsm::{
    client::{ObjectAddress, Parts},
    rpc::object::{UpdateRecord, flags},
};
use daos_xstream::Env;

use super::Container;
use crate::{
    client::{Change, Condition, DsrError, Punch, Step},
    placement::UNKNOWN_TARGET,
};

pub(super) fn condition<'a>(condition: &Condition<'a>) -> UpdateRecord<'a> {
    match *condition {
        Condition::Holds(key, value) => UpdateRecord::Holds { key, value },
        Condition::Free(key) => UpdateRecord::Free { key },
        Condition::AtMost(key, number) => UpdateRecord::AtMost { key, number },
        Condition::Empty => UpdateRecord::Empty,
        Condition::Unused(but) => UpdateRecord::Unused { but },
        Condition::Used(user) => UpdateRecord::Used { user },
        Condition::Writes(user) => UpdateRecord::Writes { user },
        Condition::EndsBy(number) => UpdateRecord::AtMost { key: b"", number },
        Condition::Appends(number, goes_on) => UpdateRecord::Appends { number, goes_on },
    }
}

impl<E: Env> Container<E> {
    /// Makes a transaction. The first steps get the flags `sole`. A use that the leading vpool cannot store is stored ahead.
    pub(super) async fn commit_steps(
        &self,
        mut steps: &[Step<'_>],
        adds: bool,
        sole: &[u16],
    ) -> Result<(), DsrError> {
        let Some(leader) = self.leader_of(steps) else { return Ok(()) };
        self.check_parts(steps)?;
        if let [others @ .., last] = steps
            && matches!(last.conditions[..], [Condition::Writes(_)])
            && last.at.ordinal != leader.ordinal
        {
            // Boxed: the futures of all other transactions stay small.
            Box::pin(self.objects.transact(last.at, parts_of(std::slice::from_ref(last), false))).await?;
            steps = others;
        }
        Ok(self.objects.transact_sole(leader, parts_of(steps, adds), sole).await?)
    }

    fn check_parts(&self, steps: &[Step<'_>]) -> Result<(), DsrError> {
        let removed = |step: &Step<'_>| match step.change {
            Change::Note(_, removal) => removal.len(),
            _ => 0,
        };
        match steps.iter().map(removed).fold(steps.len(), usize::max) {
            parts if parts <= self.parts_max => Ok(()),
            parts => Err(DsrError::Target {
                status: daos_xstream::rpc::Status::INVALID.0,
                message: format!("a transaction has at most {} parts, not {parts}", self.parts_max),
                in_doubt: false,
            }),
        }
    }

    fn leader_of(&self, steps: &[Step<'_>]) -> Option<ObjectAddress> {
        let claim = |step: &&Step<'_>| {
            (
                // What no known target has says first that the pool has grown.
                step.at.ordinal == UNKNOWN_TARGET,
                // A target with a change should lead: if no other has one, it decides alone.
                step.change != Change::Nothing,
                // The decision has to survive what any participant survives.
                self.level_of(step.at.object),
            )
        };
        steps.iter().rev().max_by_key(claim).map(|step| step.at)
    }
}

fn parts_of(steps: &[Step<'_>], adds: bool) -> Parts {
    let store = if adds { Parts::add } else { Parts::update };
    let mut parts = Parts::default();
    for step in steps {
        let (at, dkey) = (step.at, step.dkey);
        let mut records: Vec<UpdateRecord<'_>> = step.conditions.iter().map(condition).collect();
        match step.change {
            Change::Nothing => parts.update(at, dkey, &records),
            Change::Set(values) => {
                records.extend(values.iter().map(|(key, value)| UpdateRecord::Value { key, value }));
                store(&mut parts, at, dkey, &records);
            }
            Change::Write(offset, data) => {
                records.push(UpdateRecord::Extent { key: b"", offset, data });
                store(&mut parts, at, dkey, &records);
            }
            Change::Remove(punch) => {
                let whole = match punch {
                    Punch::Object => flags::OBJECT,
                    Punch::Dkey(_) => flags::DKEY,
                    Punch::Key(key) => {
                        records.push(UpdateRecord::Punch { key });
                        0
                    }
                    Punch::Keys(keys) | Punch::Akeys(_, keys) => {
                        records.extend(keys.iter().map(|key| UpdateRecord::Punch { key }));
                        0
                    }
                    Punch::Range(offset, end) => {
                        let length = end.saturating_sub(offset);
                        records.push(UpdateRecord::PunchExtent { key: b"", offset, length });
                        0
                    }
                };
                parts.punch(at, whole, dkey, &records);
            }
            Change::Note(told, removal) => parts.note(at, told, &parts_of(removal, false)),
        }
    }
    parts
}

//! Which drives an engine has, and how they are.

use std::{rc::Rc, time::Duration};

use daos_xstream::{Class, Clock, CoreId, Env, Mailbox, MediaError, Spawn, join_all, submit_to};
use uuid::Uuid;

use crate::{
    CLUSTER_BYTES, Found, Label, Manager, Traffic,
    ports::Ports,
    space::Space,
    table::{DRIVES_MAX, Member, Record},
};

/// How often each drive has to show its label. So an idle drive is missed, too.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

const GONE_BACK: &str =
    "it has gone back to an older state; attach the newer one, or reuse it with dmg storage replace --force";

/// How a drive is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It is in use.
    Normal,
    /// It was not found when the engine started.
    Missing,
    /// It has failed since, or has gone back, for this reason.
    Faulty(String),
}

/// What an administrator hears of a drive.
#[derive(Clone, Debug)]
pub struct DriveReport {
    /// Its label.
    pub label: Label,
    /// Where it was seen last.
    pub path: String,
    /// Its kind.
    pub class: String,
    /// How it is.
    pub state: State,
    /// Bytes for files.
    pub bytes: u64,
    /// Bytes that no file has.
    pub bytes_free: u64,
    /// Bytes by which its device was enlarged, and that it does not use yet.
    pub bytes_unused: u64,
    /// Whether it is being emptied.
    pub is_leaving: bool,
    /// Summed over all xstreams.
    pub traffic: Traffic,
}

impl<E: Env> Manager<E> {
    /// Puts the drives of a stored table into use, as far as they were found.
    pub(crate) async fn take_back(&self, found: Vec<Found<E>>) -> Result<(), MediaError> {
        for (&number, member) in &mut self.table.borrow_mut().drives {
            match found.iter().find(|drive| drive.label == member.label) {
                Some(drive) => {
                    // One that was replaced is known only while files lie on it. They may have no copy.
                    member.is_replaced = false;
                    (member.path, member.class) = (drive.path.clone(), drive.class.clone());
                    self.put_into_use(number, drive);
                }
                None => {
                    self.set().insert(number, member.label.clone(), member.path.clone(), None);
                    if !member.is_replaced {
                        let is_old = self.gone_back.contains(&member.label.drive);
                        self.set()
                            .fail(number, if is_old { GONE_BACK } else { "it was not found" }.to_owned());
                    }
                }
            }
        }
        self.take_back_growth();
        self.settle().await
    }

    fn put_into_use(&self, number: u8, drive: &Found<E>) {
        self.set().insert(number, drive.label.clone(), drive.path.clone(), Some(drive.source.clone()));
        let ports = self.ports.clone();
        self.ports.env.scheduler().spawn(Class::Service, "probe a drive", async move {
            while ports.set.check(1 << number).is_ok() {
                ports.env.clock().sleep_until(ports.env.clock().now() + PROBE_INTERVAL).await;
                ports.probe(number).await;
            }
        });
    }

    /// Takes in drives that have just got their labels. The drive that it `replaces` is given up, if it is out.
    pub async fn add(&self, new: Vec<Found<E>>, replaces: Option<Uuid>) -> Result<(), MediaError> {
        self.thawed().await;
        let (members, table_bytes) = (self.table.borrow().drives.clone(), self.table.borrow().bytes());
        let numbers: Vec<u8> = (0..DRIVES_MAX)
            .filter(|number| !members.contains_key(number) && self.set().removed() >> number & 1 == 0)
            .take(new.len())
            .collect();
        if numbers.len() < new.len() {
            let text = format!(
                "an engine knows {DRIVES_MAX} drives at most; restart it, so that it forgets the replaced and removed ones"
            );
            return Err(MediaError::Failed(text));
        }
        if let Some(small) = new.iter().find(|drive| drive.label.area_bytes() < 4 * table_bytes) {
            return Err(MediaError::Failed(format!(
                "{} is too small for the file table of this engine; use a larger drive",
                small.path
            )));
        }
        for (&number, drive) in numbers.iter().zip(new) {
            self.put_into_use(number, &drive);
            let Found { label, path, class, .. } = drive;
            self.spaces.borrow_mut().insert(number, Space::new(label.data_clusters()));
            self.record(Record::Drive(
                number,
                Member { label, path, class, is_replaced: false, generation: 0 },
            ));
        }
        for (number, member) in members {
            if Some(member.label.drive) == replaces && self.set().check(1 << number).is_err() {
                self.record(Record::Drive(number, Member { is_replaced: true, ..member }));
            }
        }
        self.settle().await?;
        numbers.iter().try_for_each(|number| self.set().check(1 << number))
    }

    /// All drives that were not replaced.
    pub async fn reports(&self) -> Vec<DriveReport> {
        let env = &self.ports.env;
        let count =
            |env: &E| std::future::ready(env.locals().get().map(|ports: Rc<Ports<E>>| ports.traffic()));
        let counted =
            join_all((0..env.mailbox().cores()).map(|core| submit_to(env, CoreId(core), count))).await;
        self.reclaim();
        let report = |(number, member): (&u8, &Member)| {
            let drive = self.set().drive(*number);
            let state = match (
                drive.was_found || self.gone_back.contains(&member.label.drive),
                drive.fault.get(),
            ) {
                (false, _) => State::Missing,
                (_, Some(reason)) => State::Faulty(match &*self.witness.obstacle.borrow() {
                    Some(error) => format!(
                        "{reason}; the other drives wait until the engine's folder can be written: {error}"
                    ),
                    None => reason.clone(),
                }),
                _ => State::Normal,
            };
            let traffic = counted
                .iter()
                .flatten()
                .flatten()
                .fold(Traffic::default(), |sum, core| sum + core[usize::from(*number)]);
            let Member { label, path, class, .. } = member.clone();
            let bytes = self.set().clusters_of(*number) * CLUSTER_BYTES;
            let bytes_free = u64::from(self.spaces.borrow()[number].free()) * CLUSTER_BYTES;
            let bytes_unused = u64::from(self.measure(*number).unwrap_or(0).saturating_sub(drive.clusters()))
                * CLUSTER_BYTES;
            let is_leaving = self.is_leaving(*number);
            DriveReport { label, path, class, state, bytes, bytes_free, bytes_unused, is_leaving, traffic }
        };
        self.table.borrow().drives.iter().filter(|(_, member)| !member.is_replaced).map(report).collect()
    }
}

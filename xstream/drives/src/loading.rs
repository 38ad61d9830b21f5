//! Which file table counts at a start, and which drives.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use daos_xstream::{Clock, Env, MediaError, timeout};
use uuid::Uuid;

use crate::{
    Found, WITNESS,
    canaries::{ONE_FLOOR, UNREAD_MARK},
    frame::Position,
    journal::{self, Stored},
    ports::ANSWER_MAX,
    table::{Flaw, Table},
    witness::Floors,
};

/// The newest table of some drives.
pub struct Loaded<E> {
    pub table: Table,
    /// The default: no drive has a table.
    pub position: Position,
    /// The newest commit mark.
    mark: Position,
    /// The area in which each drive has its own table.
    pub areas: BTreeMap<Uuid, u64>,
    /// How far each drive has come, even if its table is damaged.
    reached: BTreeMap<Uuid, Position>,
    /// Those that answer, and are not left out.
    pub found: Vec<Found<E>>,
    /// Those that are left out as old images.
    pub gone_back: BTreeSet<Uuid>,
}

pub fn flawed(flaw: Flaw) -> MediaError {
    MediaError::Failed(format!("the file table of the drives is damaged: {flaw}"))
}

impl<E: Env> Loaded<E> {
    /// Of two devices with one label the first is used, and has to be the newer one.
    pub async fn read(env: &E, devices: Vec<Found<E>>) -> Result<Self, MediaError> {
        let (mut newest, mut areas, mut reached) = (Stored::default(), BTreeMap::new(), BTreeMap::new());
        let mut found: Vec<Found<E>> = Vec::new();
        for device in devices {
            let Found { label, path, source, .. } = &device;
            let read = async {
                let device = source.clone().attach(env).ok()?;
                // The other area is overwritten next. So what is read here must not vanish with the drive's cache.
                device.flush().await.ok()?;
                journal::read(&*device, label).await
            };
            let Ok(Some(stored)) = timeout(env.clock(), env.clock().now() + ANSWER_MAX, read).await else {
                tracing::error!(path, "a device is not used: its file table cannot be read");
                continue;
            };
            let position = if env.has_defect(UNREAD_MARK) { stored.position } else { stored.reached };
            if let Some(twin) = found.iter().find(|twin| twin.label.drive == label.drive) {
                let both = format!("{} and {path} both have the label of drive {}", twin.path, label.drive);
                let newer = match position.cmp(&reached[&label.drive]) {
                    Ordering::Less => {
                        tracing::warn!("{both}; {path} is older, and is not used");
                        continue;
                    }
                    Ordering::Equal => "neither",
                    Ordering::Greater => path,
                };
                return Err(MediaError::Failed(format!("{both}, and {newer} is newer; detach the copy")));
            }
            areas.insert(label.drive, stored.area);
            reached.insert(label.drive, position);
            found.push(device);
            let mark = newest.mark.max(stored.mark);
            newest = Stored { mark, ..std::cmp::max_by_key(newest, stored, |stored| stored.position) };
        }
        let table = Table::replay(&newest.records).map_err(flawed)?;
        Ok(Self {
            table,
            position: newest.position,
            mark: newest.mark,
            areas,
            reached,
            found,
            gone_back: BTreeSet::new(),
        })
    }

    /// Leaves out each drive that is behind a position that it has acknowledged. Its floor keeps it out at later starts.
    pub fn leave_out_images(&mut self, env: &E, floors: &mut Floors) {
        self.found.retain(|Found { label, path, .. }| {
            let (reached, member) = (
                self.reached[&label.drive],
                self.table.drives.values().find(|member| member.label == *label),
            );
            let mut floor = floors.get(&label.drive).copied().unwrap_or_default();
            floor =
                floor.max(Position { generation: member.map_or(0, |member| member.generation), sequence: 0 });
            // A commit mark speaks for all drives of its generation. One that was out has an earlier generation.
            if reached.generation == self.mark.generation || env.has_defect(ONE_FLOOR) {
                floor = floor.max(self.mark);
            }
            if reached < floor {
                tracing::error!(path, "a device is not used: it is an old image of drive {}", label.drive);
                floors.insert(label.drive, floor);
                self.gone_back.insert(label.drive);
            }
            reached >= floor
        });
    }

    /// Drops the floors of the drives that were found, before a new `generation`. An absent drive that is ahead of their table has other
    /// files in its clusters, so it gets a floor that it never reaches.
    pub fn lower(&self, floors: &mut Floors, generation: u64) {
        floors.retain(|drive, _| !self.reached.contains_key(drive));
        for floor in floors.values_mut().filter(|floor| **floor > self.position) {
            *floor = Position { generation, sequence: 0 };
        }
    }

    /// Refuses if there is no table, or only a damaged one.
    pub fn check_sound(&self) -> Result<(), MediaError> {
        if self.reached.is_empty() {
            return Err(refusal("none of the engine's drives was found"));
        }
        if self.position < self.mark {
            return Err(refusal("the file table is damaged on each drive that was found"));
        }
        Ok(())
    }

    /// Refuses a table that may lack acknowledged changes. The witness has `confirmed` a generation, or 0.
    pub fn check_current(&self, confirmed: u64, floors: &Floors) -> Result<(), MediaError> {
        self.check_sound()?;
        if self.position.generation < confirmed || floors.values().any(|floor| self.position < *floor) {
            return Err(refusal(
                "no drive that was found has the newest file table (if they were restored from a backup, daos_engine --accept-older gives up all later writes)",
            ));
        }
        let mut members = self.table.drives.values().filter(|member| !member.is_replaced);
        match members.find(|member| !self.found.iter().any(|drive| drive.label == member.label)) {
            Some(member) if confirmed == 0 => Err(refusal(&format!(
                "{WITNESS} is lost, so drive {} ({}) may have a newer file table",
                member.label.drive, member.path
            ))),
            _ => Ok(()),
        }
    }
}

fn refusal(why: &str) -> MediaError {
    MediaError::Failed(format!(
        "{why}; the log says why each listed drive is not used; attach the missing drives, or keep the engine's folder and see \"When all drives are lost\" in drives.md"
    ))
}

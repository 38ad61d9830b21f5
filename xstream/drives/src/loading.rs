//! Which file table counts at a start, and which drives.

use std::collections::BTreeMap;

use daos_xstream::{Clock, Env, MediaError, timeout};
use uuid::Uuid;

use crate::{
    Found, WITNESS,
    frame::Position,
    journal::{self, Stored},
    ports::ANSWER_MAX,
    table::{Flaw, Table},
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
    /// Those that answer, and are no old images.
    pub found: Vec<Found<E>>,
}

pub fn flawed(flaw: Flaw) -> MediaError {
    MediaError::Failed(format!("the file table of the drives is damaged: {flaw}"))
}

impl<E: Env> Loaded<E> {
    pub async fn read(env: &E, mut found: Vec<Found<E>>) -> Result<Self, MediaError> {
        let (mut newest, mut areas, mut generations) = (Stored::default(), BTreeMap::new(), BTreeMap::new());
        for Found { label, path, source, .. } in &found {
            let read = async {
                let device = source.clone().attach(env).ok()?;
                // The other area is overwritten next. So what is read here must not vanish with the drive's cache.
                device.flush().await.ok()?;
                journal::read(&*device, label).await
            };
            let Ok(Some(stored)) = timeout(env.clock(), env.clock().now() + ANSWER_MAX, read).await else {
                continue;
            };
            if areas.insert(label.drive, stored.area).is_some() {
                let text = format!(
                    "{path} and another device both have the label of drive {}; detach the copy",
                    label.drive
                );
                return Err(MediaError::Failed(text));
            }
            generations.insert(label.drive, stored.position.max(stored.mark).generation);
            let mark = newest.mark.max(stored.mark);
            newest = Stored { mark, ..std::cmp::max_by_key(newest, stored, |stored| stored.position) };
        }
        let table = Table::replay(&newest.records).map_err(flawed)?;
        found.retain(|Found { label, path, .. }| {
            let least = table
                .drives
                .values()
                .find(|member| member.label == *label)
                .map_or(0, |member| member.generation);
            match generations.get(&label.drive) {
                Some(generation) if *generation >= least => return true,
                Some(_) => {
                    tracing::error!(path, "a device is not used: it is an old image of drive {}", label.drive)
                }
                None => tracing::error!(path, "a device is not used: its file table cannot be read"),
            }
            false
        });
        Ok(Self { table, position: newest.position, mark: newest.mark, areas, found })
    }

    /// Refuses a table that may lack acknowledged changes. The witness has `confirmed` a generation, or 0.
    pub fn check_current(&self, confirmed: u64) -> Result<(), MediaError> {
        let mut members = self.table.drives.values().filter(|member| !member.is_replaced);
        let why = match members.find(|member| !self.found.iter().any(|drive| drive.label == member.label)) {
            _ if self.found.is_empty() => "none of the engine's drives was found".to_owned(),
            _ if self.position < self.mark => {
                "the file table is damaged on each drive that was found".to_owned()
            }
            _ if self.position.generation < confirmed => {
                "no drive that was found has the newest file table".to_owned()
            }
            Some(member) if confirmed == 0 => format!(
                "{WITNESS} is lost, so drive {} ({}) may have a newer file table",
                member.label.drive, member.path
            ),
            _ => return Ok(()),
        };
        Err(MediaError::Failed(format!(
            "{why}; the log says why each listed drive is not used; attach the missing drives, or keep the engine's folder and see \"When all drives are lost\" in drives.md"
        )))
    }
}

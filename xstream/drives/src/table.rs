//! The file table as plain data, and the records that change it.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
};

use serde::{Deserialize, Serialize};

use crate::{
    BLOCK, CLUSTER_BYTES, Label,
    extents::{Extents, Run, clusters_of},
    set::each,
    space::Space,
};

/// Numbers for drives. A replaced drive keeps its number while files name it.
pub const DRIVES_MAX: u8 = 64;
/// The largest file.
pub const FILE_BYTES_MAX: u64 = CLUSTER_BYTES << 31;
/// More than the record of a run takes, or that of a file without its path.
const RECORD_BYTES: u64 = 28;

const SNAPSHOT_STEP_BYTES: usize = 64 << 10;

/// A drive of the engine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub label: Label,
    /// Where it was seen last.
    pub path: String,
    pub class: String,
    /// An administrator has given it up.
    pub is_replaced: bool,
    /// A generation of the table that it has had. A drive with less is an old image of it.
    pub generation: u64,
}

/// A change of the table. The order of variants and fields is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Record {
    Identity(Vec<u8>),
    Drive(u8, Member),
    Create {
        file: u64,
        path: String,
        size: u64,
        home: u8,
    },
    Assign {
        file: u64,
        at: u32,
        run: Run,
    },
    Release {
        file: u64,
        clusters: Range<u32>,
    },
    /// A file, or a folder with all that it holds.
    Remove(String),
    Rename {
        from: String,
        to: String,
    },
    /// A drive has more clusters than its label says.
    Grown {
        drive: u8,
        clusters: u32,
    },
    /// The drives that are being emptied, one bit each.
    Leaving(u64),
    Home {
        file: u64,
        home: u8,
    },
}

pub struct Entry {
    pub size: u64,
    /// The drive that gives it clusters while it has some.
    pub home: u8,
    pub extents: Extents,
}

#[derive(Default)]
pub struct Table {
    /// What the engine wants back if its folder is lost.
    pub identity: Vec<u8>,
    pub drives: BTreeMap<u8, Member>,
    /// The clusters of the drives that have grown.
    pub grown: BTreeMap<u8, u32>,
    /// The drives that are being emptied, one bit each.
    pub leaving: u64,
    pub names: BTreeMap<String, u64>,
    pub files: BTreeMap<u64, Entry>,
    runs: u64,
    name_bytes: u64,
}

/// What contradicts itself.
pub type Flaw = &'static str;

fn require(holds: bool, flaw: Flaw) -> Result<(), Flaw> {
    holds.then_some(()).ok_or(flaw)
}

impl Table {
    /// Replays encoded records.
    pub fn replay(mut bytes: &[u8]) -> Result<Self, Flaw> {
        let mut table = Self::default();
        while !bytes.is_empty() {
            let record;
            (record, bytes) = postcard::take_from_bytes(bytes).map_err(|_| "a record cannot be decoded")?;
            table.apply(record)?;
        }
        Ok(table)
    }

    /// Appends some of the records that make this table: from the start, or behind the file at `last`. Returns the next `last`, unless it is done.
    pub fn snapshot(&self, last: Option<String>, bytes: &mut Vec<u8>) -> Option<String> {
        let enough = bytes.len() + SNAPSHOT_STEP_BYTES;
        if last.is_none() {
            Record::Identity(self.identity.clone()).encode(bytes);
            self.drives
                .iter()
                .for_each(|(drive, member)| Record::Drive(*drive, member.clone()).encode(bytes));
            self.grown.iter().for_each(|(&drive, &clusters)| Record::Grown { drive, clusters }.encode(bytes));
            if self.leaving != 0 {
                Record::Leaving(self.leaving).encode(bytes);
            }
        }
        for (path, &file) in
            self.names.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
        {
            let Entry { size, home, extents } = &self.files[&file];
            Record::Create { file, path: path.clone(), size: *size, home: *home }.encode(bytes);
            extents.runs().for_each(|(at, run)| Record::Assign { file, at, run }.encode(bytes));
            if bytes.len() >= enough {
                return Some(path.clone());
            }
        }
        None
    }

    /// An upper bound of what the files take of a snapshot.
    pub fn bytes(&self) -> u64 {
        self.name_bytes + (self.files.len() as u64 + self.runs) * RECORD_BYTES
    }

    /// The files whose paths begin so.
    pub fn with_prefix(&self, prefix: String) -> impl Iterator<Item = (&String, &u64)> {
        self.names.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&prefix))
    }

    /// The file at `path`, or those below it.
    pub fn below(&self, path: &str) -> impl Iterator<Item = (&String, &u64)> {
        self.names.get_key_value(path).into_iter().chain(self.with_prefix(format!("{path}/")))
    }

    /// Returns the files that are gone with it.
    pub fn apply(&mut self, record: Record) -> Result<Vec<(u64, Entry)>, Flaw> {
        match record {
            Record::Identity(identity) => self.identity = identity,
            Record::Drive(drive, member) => {
                require(drive < DRIVES_MAX, "the number of a drive is too large")?;
                self.drives.insert(drive, member);
            }
            Record::Create { file, path, size, home } => {
                require(
                    size <= FILE_BYTES_MAX && size.is_multiple_of(BLOCK),
                    "a file has an impossible size",
                )?;
                require(
                    !self.files.contains_key(&file) && !self.names.contains_key(&path),
                    "a file is made twice",
                )?;
                self.files.insert(file, Entry { size, home, extents: Extents::default() });
                self.link(path, file);
            }
            Record::Assign { file, at, run } => {
                let is_run = run.count > 0 && run.start.checked_add(run.count).is_some();
                require(is_run && self.drives.contains_key(&run.drive), "clusters lie on no drive")?;
                self.change(file, at..at.saturating_add(run.count), |extents, clusters| {
                    require(extents.is_hole(clusters), "a cluster lies in two places")
                        .map(|()| extents.assign(at, run))
                })?;
            }
            Record::Release { file, clusters } => self.change(file, clusters, |extents, clusters| {
                extents.release(clusters);
                Ok(())
            })?,
            Record::Grown { drive, clusters } => {
                require(self.drives.contains_key(&drive), "an unknown drive has grown")?;
                self.grown.insert(drive, clusters);
            }
            Record::Leaving(drives) => {
                require(
                    each(drives).all(|drive| self.drives.contains_key(&drive)),
                    "an unknown drive leaves",
                )?;
                self.leaving = drives;
            }
            Record::Home { file, home } => {
                self.files.get_mut(&file).ok_or("a record names no file")?.home = home
            }
            Record::Remove(path) => return Ok(self.remove(&path)),
            Record::Rename { from, to } => {
                let (moved, replaced) = (self.unlink(&from), self.remove(&to));
                moved
                    .into_iter()
                    .for_each(|(path, file)| self.link(format!("{to}{}", &path[from.len()..]), file));
                return Ok(replaced);
            }
        }
        Ok(Vec::new())
    }

    fn change(
        &mut self,
        file: u64,
        clusters: Range<u32>,
        change: impl FnOnce(&mut Extents, Range<u32>) -> Result<(), Flaw>,
    ) -> Result<(), Flaw> {
        let entry = self.files.get_mut(&file).ok_or("a record names no file")?;
        require(
            !clusters.is_empty() && clusters.end <= clusters_of(&(0..entry.size)).end,
            "clusters lie outside their file",
        )?;
        self.runs -= entry.extents.runs().len() as u64;
        let changed = change(&mut entry.extents, clusters);
        self.runs += entry.extents.runs().len() as u64;
        changed
    }

    fn link(&mut self, path: String, file: u64) {
        self.name_bytes += path.len() as u64;
        self.names.insert(path, file);
    }

    fn unlink(&mut self, path: &str) -> Vec<(String, u64)> {
        let names: Vec<_> = self.below(path).map(|(name, file)| (name.clone(), *file)).collect();
        for (name, _) in &names {
            self.name_bytes -= name.len() as u64;
            self.names.remove(name);
        }
        names
    }

    fn remove(&mut self, path: &str) -> Vec<(u64, Entry)> {
        let gone: Vec<_> =
            self.unlink(path).iter().filter_map(|(_, file)| self.files.remove_entry(file)).collect();
        self.runs -= gone.iter().map(|(_, entry)| entry.extents.runs().len() as u64).sum::<u64>();
        gone
    }

    /// The clusters of a whole drive.
    pub fn clusters_of(&self, drive: u8) -> u32 {
        self.grown.get(&drive).copied().unwrap_or(self.drives[&drive].label.clusters)
    }

    /// Forgets the other drives, on which no file lies. No record says that: it takes a snapshot.
    pub fn retain_drives(&mut self, stays: impl Fn(u8, &Member) -> bool) {
        for (drive, _) in self.drives.extract_if(.., |drive, member| !stays(*drive, member)) {
            self.grown.remove(&drive);
            self.leaving &= !(1 << drive);
        }
    }

    /// The clusters of each drive that no file has.
    pub fn free_space(&self) -> Result<BTreeMap<u8, Space>, Flaw> {
        let mut spaces: BTreeMap<_, _> = self
            .drives
            .iter()
            .map(|(drive, member)| {
                (*drive, Space::new(member.label.data_clusters_of(self.clusters_of(*drive))))
            })
            .collect();
        for (_, run) in self.files.values().flat_map(|entry| entry.extents.runs()) {
            let is_free = spaces.get_mut(&run.drive).is_some_and(|space| space.claim(run.start..run.end()));
            require(is_free, "a cluster belongs to two files, or lies outside its drive")?;
        }
        Ok(spaces)
    }
}

impl Record {
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        postcard::to_extend(self, bytes).expect("a record is plain data");
    }
}

/// Replays the records of a file table, as the start of an engine does. Returns the snapshot that it would write.
pub fn check_records(bytes: &[u8]) -> Result<Vec<u8>, &'static str> {
    let table = Table::replay(bytes)?;
    let (mut snapshot, mut last) = (Vec::new(), None);
    while let next @ Some(_) = table.snapshot(last, &mut snapshot) {
        last = next;
    }
    table.free_space().map(|_| snapshot)
}

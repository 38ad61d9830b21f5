//! The far tier of one vpool, for one term of its primary.
//!
//! # Invariant
//!
//! * The regions here, and their notes, are those of the store.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    client::new_uuid,
    pool_map::TargetId,
    rpc::{
        cells::{CellState, Primaries, Weakness},
        control,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::Target;
use daos_types::{ObjectId, ObjectType};
use daos_vos::{Error, FarBlocks, FarPlace, FarTier, FarWork, Pool, Purpose};
use daos_xstream::{Bug, Env, IoBuffer, Rng, Time, sync::Semaphore};
use uuid::Uuid;

use crate::{
    CELL_BYTES, Code,
    encoding::Backlog,
    holders::{Holders, Scope, Standing},
    region::{Column, Due, Note, Region},
    returning::Setbacks,
    shelf::Step,
    site::Site,
};

/// A survey is good for so long for each region. So surveys take a hundredth of a core, however many there are.
const SURVEY_LASTS: Duration = Duration::from_micros(100);

/// A shard sees its next cell within so many bytes of the array, in all but the widest layouts.
const STRIPE_BYTES: u64 = 512 << 20;

pub struct Tier<E: Env> {
    pub site: Rc<Site<E>>,
    pub target: Rc<Target<E>>,
    pub vpool: Pool<E>,
    pub regions: RefCell<BTreeMap<u64, Rc<Region>>>,
    /// The files of earlier terms. A forked replica knows no others of this primary.
    inherited: BTreeSet<Uuid>,
    /// Where the next rows go.
    pub newest: RefCell<BTreeMap<Code, Rc<Region>>>,
    pub making: Rc<Semaphore>,
    pub due: Due,
    /// Bytes of the pool that writes under way will take.
    pub promised: Rc<Cell<u64>>,
    pub backlog: Backlog,
    pub setbacks: Setbacks,
    pub repaired_bytes: Cell<u64>,
    /// The last survey: by which edition of the list of holders, and until when it is good.
    surveyed: RefCell<(Uuid, Time, Survey)>,
}

/// How cells are, and which engines have some.
#[derive(Clone, Default)]
pub struct Survey {
    pub primaries: Primaries,
    pub state: CellState,
    pub ranks: BTreeSet<u32>,
    /// Engines that are away, and without whose storage a pool would lose data.
    pub needed: BTreeSet<(u32, Uuid)>,
    pub weaknesses: BTreeSet<Weakness>,
}

impl std::ops::Add for Survey {
    type Output = Self;

    fn add(mut self, other: Self) -> Self {
        self.ranks.extend(other.ranks);
        self.needed.extend(other.needed);
        self.weaknesses.extend(other.weaknesses);
        Self { state: self.state + other.state, primaries: self.primaries.and(other.primaries), ..self }
    }
}

impl<E: Env> Tier<E> {
    /// `None` for a pool without a table that has no cells: it never gets any.
    pub fn open(
        site: &Rc<Site<E>>,
        target: Rc<Target<E>>,
        vpool: &Pool<E>,
    ) -> Result<Option<Rc<Self>>, Error> {
        let (mut regions, mut inherited) = (BTreeMap::new(), BTreeSet::new());
        vpool.regions(|number, shape, note| {
            let fits = |Note { code, columns, .. }: &Note| {
                let is_code = (1..=16).contains(&code.data) && (1..=3).contains(&code.parity);
                is_code && shape.width as usize == code.width() && [0, code.width()].contains(&columns.len())
            };
            let note = Note::decode(note)
                .filter(fits)
                .ok_or(Error::Corrupt { place: "note of a region", position: number })?;
            inherited.extend(note.columns.iter().chain(&note.waste).map(|column| column.file));
            regions.entry(number).or_insert(Region::new(number, shape.rows, note)).close();
            Ok(())
        })?;
        if regions.is_empty() && target.term().is_none() {
            return Ok(None);
        }
        let (newest, due, backlog, setbacks, repaired_bytes, surveyed) = Default::default();
        let (site, regions, making) = (site.clone(), RefCell::new(regions), Semaphore::new(1));
        let tier = Rc::new(Self {
            site,
            target,
            vpool: vpool.clone(),
            regions,
            inherited,
            newest,
            making,
            due,
            promised: Rc::default(),
            backlog,
            setbacks,
            repaired_bytes,
            surveyed,
        });
        vpool.set_far_tier(Rc::<Self>::downgrade(&tier));
        Ok(Some(tier))
    }

    /// The name under which holders keep its cells.
    pub fn owner(&self) -> (Uuid, TargetId) {
        (self.vpool.uuid(), self.target.id())
    }

    /// The `rd_fac` of its pool.
    pub fn copies(&self) -> u8 {
        self.target.rd_fac().unwrap_or(0)
    }

    /// The list of holders, as its pool sees it now.
    pub fn scope(&self) -> Rc<Scope> {
        let pool = self.vpool.uuid();
        self.site.scope(pool, self.target.map(pool).as_deref(), self.copies())
    }

    /// Returns when its primary serves. Before that, a replica may take over that lacks the last changes of its store.
    pub async fn in_service(&self) {
        self.site.until_serving(&self.target).await;
    }

    /// Whether a forked replica may name cells of this column, which the store here does not.
    pub fn is_kept_for_fork(&self, column: &Column) -> bool {
        self.target.may_have_fork() && self.inherited.contains(&column.file)
    }

    pub fn region(&self, number: u64) -> Option<Rc<Region>> {
        self.regions.borrow().get(&number).cloned()
    }

    /// Changes the store, as soon as its log has room.
    pub async fn logged<T>(&self, change: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        loop {
            match self.vpool.paged(&change).await {
                Err(Error::LogFull) => self.vpool.log_space().await?,
                done => return done,
            }
        }
    }

    /// Changes the note of a region.
    pub async fn note(&self, region: &Region, change: impl Fn(&mut Note)) -> Result<(), Error> {
        self.logged(|| {
            let mut note = region.note.borrow().clone();
            change(&mut note);
            // `open` would refuse such a note, and with it the vpool.
            assert!(
                [0, region.code.width()].contains(&note.columns.len()),
                "a region has all its columns, or none"
            );
            self.vpool.region_set_note(region.number, &control::encode(&note))?;
            region.note.replace(note);
            Ok(())
        })
        .await
    }

    /// Has the holder of a column do something that brings no cells to it. Returns what it has read.
    pub async fn ask(&self, column: Column, step: Step) -> Result<IoBuffer, Refusal> {
        let cells = IoBuffer::for_overwrite(step.bytes());
        self.site.send(self.owner(), column, step, cells).await
    }

    /// Columns that fill a region up beside those on the engines `taken`, as far as there are engines. Those of the pool come first.
    pub fn new_columns(&self, holders: &Holders, code: Code, mut taken: Vec<u32>) -> Vec<Column> {
        let (env, own) = (self.site.env(), self.scope().own.clone());
        let (turn, is_fit) = (env.rng().next_u64(), |rank| !self.site.is_shunned(rank));
        let mut chosen = holders.choose(code, taken.clone(), turn, |rank| is_fit(rank) && own.has(rank));
        taken.extend(chosen.iter().map(|holder| holder.rank));
        chosen.extend(holders.choose(code, taken, turn, is_fit));
        chosen
            .iter()
            .map(|holder| Column { rank: holder.rank, storage: holder.storage, file: new_uuid(env) })
            .collect()
    }

    /// How the column of a region is.
    pub fn standing(&self, region: &Region, column: &Column) -> Standing {
        match self.site.holders().standing(column) {
            Standing::Lost if self.site.env().planted(Bug::ForgottenColumn) => Standing::There,
            Standing::There if region.broken.borrow().contains(column) => Standing::Away,
            standing => standing,
        }
    }

    /// The engines whose columns of a region may stay, and the numbers of those columns that have to be made anew.
    pub fn judge(&self, holders: &Holders, region: &Region) -> (Vec<u32>, Vec<usize>) {
        let (mut staying, mut going) = (Vec::new(), Vec::new());
        for (index, column) in region.note.borrow().columns.iter().enumerate() {
            match !self.is_gone(region, column) && holders.admits(region.code, column.rank, &staying) {
                true => staying.push(column.rank),
                false => going.push(index),
            }
        }
        (staying, going)
    }

    /// The list by which a region is repaired.
    pub fn holders_for(&self, region: &Region) -> Rc<Holders> {
        let (holders, ranks) = (
            self.scope().for_repairs(region.code),
            region.columns().iter().map(|column| column.rank).collect(),
        );
        if self.site.env().planted(Bug::NewRack) { holders } else { holders.for_region(region.code, ranks) }
    }

    /// Whether a region loses a column, and there are too few engines with room for its code. Its data has to be copied again.
    pub fn is_stranded(&self, region: &Region) -> bool {
        let holders = self.holders_for(region);
        let goes = |column: &Column| self.is_gone(region, column) || holders.is_leaving(column.rank);
        region.columns().iter().any(goes)
            && (!holders.suffice_for(region.code) || self.backlog.lacks_room(region.number))
    }

    fn is_gone(&self, region: &Region, column: &Column) -> bool {
        self.standing(region, column) == Standing::Lost || region.broken.borrow().contains(column)
    }

    /// Counts its cells. Unless it has served throughout, the survey is empty, and does not name this primary.
    pub async fn survey(&self) -> Survey {
        if !self.target.is_in_service() {
            return Survey::default();
        }
        let (edition, until, last) = self.surveyed.borrow().clone();
        let holders = self.site.holders();
        if edition == holders.edition && self.site.now() < until {
            return last;
        }
        let lacks_engines = self.backlog.too_wide.get().is_some();
        let state =
            CellState { repaired_bytes: self.repaired_bytes.get(), lacks_engines, ..CellState::default() };
        let primaries =
            self.target.term().map(|(vpool, term)| Primaries::one(vpool, term)).unwrap_or_default();
        let mut all = Survey { state, primaries, ..Survey::default() };
        let regions: Vec<_> = self.regions.borrow().values().cloned().collect();
        for region in &regions {
            all = all + self.survey_one(region);
            self.site.give_way().await;
        }
        if !self.target.is_in_service() {
            return Survey::default();
        }
        self.surveyed.replace((
            holders.edition,
            self.site.now() + SURVEY_LASTS * regions.len() as u32,
            all.clone(),
        ));
        all
    }

    /// Whether a region survives less than its `rd_fac`, and missing columns are not the only reason.
    fn weakness(&self, region: &Region, columns: &[Column]) -> Option<Weakness> {
        let (Code { data, parity }, rd_fac) = (region.code, usize::from(self.copies()));
        let there = columns.iter().filter(|column| self.standing(region, column) == Standing::There);
        let by_engines = there.clone().count().saturating_sub(data);
        let may_fail = self.scope().own.domains_to_spare(there.map(|column| column.rank), data);
        (parity < rd_fac || may_fail < by_engines.min(rd_fac)).then(|| Weakness {
            may_fail: may_fail as u8,
            pool: self.vpool.uuid(),
            code: (data as u8, parity as u8),
            rd_fac: rd_fac as u8,
        })
    }

    fn survey_one(&self, region: &Region) -> Survey {
        let (code, columns) =
            (region.code, region.former.borrow().clone().unwrap_or_else(|| region.columns()));
        let rows = self.vpool.region_rows_used(region.number).unwrap_or(0);
        let missing =
            columns.iter().filter(|column| self.standing(region, column) != Standing::There).count();
        let in_doubt = missing + self.unprobed(region).len();
        let is_misplaced = !self.judge(&self.scope().for_repairs(code), region).1.is_empty()
            || self.way_home(region).is_some();
        let bytes = rows * code.row_bytes() as u64;
        let state = CellState {
            bytes,
            cell_bytes: rows * (code.width() * CELL_BYTES) as u64,
            degraded_bytes: if in_doubt > 0 || is_misplaced { bytes } else { 0 },
            unreadable_bytes: if missing > code.parity { bytes } else { 0 },
            may_fail: (rows > 0 || region.is_claimed()).then_some(code.parity.saturating_sub(in_doubt) as u8),
            ..CellState::default()
        };
        let left = columns.iter().filter(|column| self.standing(region, column) != Standing::Lost);
        let are_needed = rows > 0 && left.clone().count() == code.data;
        let away = left.filter(|column| self.site.holders().standing(column) == Standing::Away);
        let needed = away.filter(|_| are_needed).map(|column| (column.rank, self.vpool.uuid())).collect();
        Survey {
            state,
            needed,
            weaknesses: self.weakness(region, &columns).filter(|_| rows > 0).into_iter().collect(),
            ranks: columns.iter().chain(&region.columns()).map(|column| column.rank).collect(),
            ..Survey::default()
        }
    }
}

impl<E: Env> FarTier for Tier<E> {
    fn offer<'a>(&'a self, object: ObjectId, offset: u64, bytes: &'a [u8]) -> FarWork<'a, Option<FarBlocks>> {
        let Some(code) = Code::of(object.class()).filter(|_| object.object_type() == ObjectType::Array)
        else {
            return Box::pin(std::future::ready(None));
        };
        Box::pin(async move {
            let padding = bytes.len().next_multiple_of(code.row_bytes()) - bytes.len();
            let threshold = object.threshold().bytes();
            let is_full = offset + bytes.len() as u64 >= threshold && padding <= bytes.len() / 16;
            let far = if is_full && self.copies() > 0 { self.write(code, bytes).await.ok() } else { None };
            // With this write the array may have become a large one.
            if far.is_none() || offset < threshold.saturating_add(STRIPE_BYTES) {
                self.backlog.note(object, self.site.now());
            }
            far
        })
    }

    fn note_gathered(&self, object: ObjectId) {
        if object.object_type() == ObjectType::Array && Code::of(object.class()).is_some() {
            self.backlog.note(object, self.site.now());
        }
    }

    fn promised_bytes(&self) -> u64 {
        self.promised.get()
    }

    fn read(&self, place: FarPlace, bytes: u64, purpose: Purpose) -> FarWork<'_, Result<IoBuffer, Error>> {
        Box::pin(self.read_bytes(place, bytes as usize, purpose))
    }
}

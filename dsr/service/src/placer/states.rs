//! How the row of a vpool changes. `dsr/service/testdata/replica-states.txt` has every transition, and `docs/dev/replicas.md` the diagram.
//!
//! # Invariants
//!
//! * A row has one primary at most, and one replica on each engine.
//! * Only a complete replica becomes the primary. Only an administrator takes the last complete one away.
//! * Secondaries are written to, or count as incomplete, only while a primary serves. Without one nothing is acknowledged.
//! * Each term, session and removal has a number of its own, which is higher than all before it.

use daos_dsm_base::replication::table::{Event, Replica, Row, State};
use uuid::Uuid;

/// The row after an event; `None` if the event is late, or not allowed in this state.
pub fn apply(before: &Row, event: &Event) -> Option<Row> {
    let mut row = Row { revision: before.revision + 1, replicas: before.replicas.clone() };
    let (is_served, number) = (before.serving().is_some(), row.revision);
    match *event {
        Event::Appoint { engine, life } => appoint(&mut row, engine, life)?,
        Event::Opened { term, ref resumed } => begin_serving(&mut row, term, resumed)?,
        Event::Ended { term, is_damaged } => {
            before.primary().filter(|primary| primary.number == term)?;
            end_term(&mut row, is_damaged);
        }
        Event::Add { engine, core } => add(&mut row, engine, core)?,
        Event::Sync { engine, life } => {
            let replica =
                on(&mut row, engine).filter(|replica| is_served && replica.state.awaits_resync())?;
            let state = if replica.state == State::Behind { State::CatchingUp } else { State::Syncing };
            *replica = Replica { state, number, life, ..*replica };
        }
        Event::Synced(session) => {
            numbered(&mut row, session).filter(|replica| replica.state.is_resyncing())?.state = State::InSync
        }
        Event::Dropped(session) => {
            let replica = numbered(&mut row, session).filter(|replica| replica.state.is_mirrored())?;
            (replica.state, replica.number) = (State::Stale, number);
        }
        Event::Retire(engine) | Event::Keep(engine) => {
            let is_retiring = matches!(event, Event::Retire(_));
            on(&mut row, engine)
                .filter(|replica| replica.state != State::Leaving && replica.is_retiring != is_retiring)?
                .is_retiring = is_retiring;
        }
        Event::Remove(engine) => {
            let may_go = |replica: &&mut Replica| {
                is_served && !matches!(replica.state, State::Serving | State::Leaving)
            };
            let replica = on(&mut row, engine).filter(may_go)?;
            *replica = Replica { state: State::Leaving, number, is_retiring: false, ..*replica };
        }
        Event::Removed(removal) => {
            let engine =
                numbered(&mut row, removal).filter(|replica| replica.state == State::Leaving)?.engine;
            row.replicas.retain(|replica| replica.engine != engine);
        }
        Event::Choose(engine) => choose(&mut row, engine)?,
        Event::GivenUp(engine) => give_up(&mut row, engine)?,
    }
    check(&row);
    assert!(
        !row.is_lost() || before.is_lost() || matches!(event, Event::GivenUp(_)),
        "{event:?} loses {before:?}"
    );
    Some(row)
}

/// Begins a term. Each other replica that was in sync gets a number for its session.
fn appoint(row: &mut Row, engine: u32, life: Uuid) -> Option<()> {
    let number = row.primary().is_none().then_some(row.revision)?;
    let primary =
        on(row, engine).filter(|replica| matches!(replica.state, State::Former | State::Damaged))?;
    *primary = Replica { state: State::Opening, number, life, ..*primary };
    for other in row.replicas.iter_mut().filter(|other| other.state == State::Former) {
        row.revision += 1;
        other.number = row.revision;
    }
    Some(())
}

/// The primary has opened its store. Only the secondaries that it has resumed stay in sync.
fn begin_serving(row: &mut Row, term: u64, resumed: &[(u32, Uuid)]) -> Option<()> {
    row.primary().filter(|primary| (primary.state, primary.number) == (State::Opening, term))?;
    for replica in &mut row.replicas {
        (replica.state, replica.life) =
            match (replica.state, resumed.iter().find(|(engine, _)| *engine == replica.engine)) {
                (State::Opening, _) => (State::Serving, replica.life),
                (State::Former, Some((_, life))) => (State::InSync, *life),
                (State::Former, None) => (State::Behind, replica.life),
                (State::Damaged, _) => (State::Stale, replica.life),
                (state, _) => (state, replica.life),
            };
    }
    Some(())
}

fn add(row: &mut Row, engine: u32, core: u32) -> Option<()> {
    let number = row.serving().map(|_| row.revision)?;
    match on(row, engine) {
        // It keeps its xstream, which alone knows that the removal is an old one.
        Some(replica) if replica.state == State::Leaving => {
            (replica.state, replica.is_retiring) = (State::Empty, false)
        }
        Some(_) => return None,
        None => row.replicas.push(Replica {
            engine,
            core,
            state: State::Empty,
            number,
            life: Uuid::nil(),
            is_retiring: false,
        }),
    }
    Some(())
}

/// The replica on this engine becomes the only complete one.
fn choose(row: &mut Row, engine: u32) -> Option<()> {
    row.on(engine).filter(|_| row.primary().is_none())?;
    for replica in &mut row.replicas {
        if replica.engine == engine {
            replica.state = State::Former;
        } else if replica.state.is_complete() {
            replica.state = State::Stale;
        }
    }
    Some(())
}

fn give_up(row: &mut Row, engine: u32) -> Option<()> {
    if row.on(engine)?.state.is_primary() {
        end_term(row, false);
    }
    row.replicas.retain(|replica| replica.engine != engine);
    if row.is_lost() {
        // A stale replica is the last of the data.
        for replica in row.replicas.iter_mut().filter(|replica| replica.state != State::Stale) {
            row.revision += 1;
            *replica =
                Replica { state: State::Leaving, number: row.revision, is_retiring: false, ..*replica };
        }
    }
    Some(())
}

fn on(row: &mut Row, engine: u32) -> Option<&mut Replica> {
    row.replicas.iter_mut().find(|replica| replica.engine == engine)
}

fn numbered(row: &mut Row, number: u64) -> Option<&mut Replica> {
    row.replicas.iter_mut().find(|replica| replica.number == number)
}

fn end_term(row: &mut Row, is_damaged: bool) {
    for replica in &mut row.replicas {
        replica.state = match replica.state {
            State::Opening | State::Serving if is_damaged => State::Damaged,
            State::Opening | State::Serving | State::InSync => State::Former,
            State::Behind | State::CatchingUp | State::Syncing => State::Stale,
            state => state,
        };
    }
}

fn check(row: &Row) {
    let is_served = row.serving().is_some();
    for (index, replica) in row.replicas.iter().enumerate() {
        let is_distinct = |other: &Replica| {
            other.engine != replica.engine
                && other.number != replica.number
                && !(other.state.is_primary() && replica.state.is_primary())
        };
        assert!(row.replicas[..index].iter().all(is_distinct) && replica.number <= row.revision, "{row:?}");
        match replica.state {
            State::InSync | State::Behind | State::CatchingUp | State::Syncing => {
                assert!(is_served, "{row:?}")
            }
            State::Former | State::Damaged => assert!(!is_served, "{row:?}"),
            State::Opening | State::Serving | State::Empty | State::Stale | State::Leaving => {}
        }
    }
}

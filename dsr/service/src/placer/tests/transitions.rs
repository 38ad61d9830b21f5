//! All rows that three engines can reach: their invariants, and the golden table of their transitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use daos_dsm_base::replication::table::{Event, Replica, Row, State};
use uuid::Uuid;

use crate::placer::states::apply;

const ENGINES: u32 = 3;
/// The revision of a normalised row. The number of each replica is its engine.
const REVISION: u64 = 10;
/// A number that no replica has any more.
const LATE: u64 = 9;

/// Which acknowledged writes the files of a replica lack. The state machine does not see this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lack {
    Nothing,
    ThisTerm,
    Anything,
}

/// A row, and the truth about the files on each engine.
type World = (Row, [Lack; ENGINES as usize]);

fn normalised(mut row: Row) -> Row {
    row.revision = REVISION;
    row.replicas.sort();
    row.replicas.iter_mut().for_each(|replica| replica.number = replica.engine.into());
    row
}

/// All events that name a replica by its engine or its number.
fn events(engine: u32, number: u64) -> Vec<(&'static str, Event)> {
    let (life, term) = (Uuid::nil(), number);
    let mut events = vec![
        ("Appoint", Event::Appoint { engine, life }),
        ("Ended", Event::Ended { term, is_damaged: false }),
        ("Ended, damaged", Event::Ended { term, is_damaged: true }),
        ("Add", Event::Add { engine, core: 0 }),
        ("Sync", Event::Sync { engine, life }),
        ("Synced", Event::Synced(number)),
        ("Dropped", Event::Dropped(number)),
        ("Retire", Event::Retire(engine)),
        ("Keep", Event::Keep(engine)),
        ("Remove", Event::Remove(engine)),
        ("Removed", Event::Removed(number)),
        ("GivenUp", Event::GivenUp(engine)),
        ("Choose", Event::Choose(engine)),
    ];
    let (one, other) = (((engine + 1) % ENGINES, life), ((engine + 2) % ENGINES, life));
    let resumed = [vec![], vec![one], vec![other], vec![one, other]];
    events.extend(resumed.map(|resumed| ("Opened", Event::Opened { term, resumed })));
    events
}

/// The files after an event that the row has taken.
fn files_after((before, mut lacks): World, engine: u32, event: &Event) -> [Lack; ENGINES as usize] {
    let own = &mut lacks[engine as usize];
    match event {
        Event::Appoint { .. } => {
            lacks.iter_mut().filter(|lack| **lack == Lack::ThisTerm).for_each(|lack| *lack = Lack::Anything)
        }
        // Files in a resync are half old and half new.
        Event::Sync { .. } => *own = Lack::ThisTerm.max(*own),
        Event::Synced(_) => {
            assert!(before.serving().is_some(), "a resync without a source ends in {before:?}");
            *own = Lack::Nothing;
        }
        Event::Add { .. } | Event::Remove(_) | Event::Removed(_) | Event::GivenUp(_) => *own = Lack::Anything,
        Event::Choose(_) => {
            return [0, 1, 2].map(|other| if other == engine { Lack::Nothing } else { Lack::Anything });
        }
        _ => {}
    }
    lacks
}

/// The files after a write. Only the primary and those in sync are sure to have it.
fn written((row, mut lacks): World) -> World {
    for replica in row.replicas.iter().filter(|one| !matches!(one.state, State::Serving | State::InSync)) {
        lacks[replica.engine as usize] = Lack::ThisTerm.max(lacks[replica.engine as usize]);
    }
    (row, lacks)
}

fn check_files((row, lacks): &World) {
    for replica in &row.replicas {
        let most = match replica.state {
            State::Behind | State::CatchingUp => Lack::ThisTerm,
            state if state.is_complete() => Lack::Nothing,
            _ => Lack::Anything,
        };
        assert!(lacks[replica.engine as usize] <= most, "{row:?} with {lacks:?}");
    }
}

/// What holds of each transition, beside what `apply` asserts itself.
fn check_step(before: &Row, event: &Event, after: &Row) {
    assert!(after.revision > before.revision);
    assert!(
        after.is_lost() || !before.is_lost() || matches!(event, Event::Choose(_)),
        "{event:?} revives {before:?}"
    );
    for replica in &after.replicas {
        let old = before.on(replica.engine);
        let has_begun = old.is_none_or(|old| old.state != replica.state)
            && (matches!(replica.state, State::Opening | State::Leaving) || replica.state.is_resyncing());
        let keeps_number = !has_begun && old.is_some_and(|old| old.number == replica.number);
        assert!(keeps_number || replica.number > before.revision, "{event:?} of {before:?}");
        if has_begun && replica.state == State::Opening {
            assert!(old.is_some_and(|old| old.state.is_complete()), "{event:?} of {before:?}");
        }
    }
}

/// Each reachable row, with the truth checked on every way there.
fn reachable_rows() -> BTreeSet<Row> {
    let former = |engine| Replica {
        engine,
        core: 0,
        state: State::Former,
        number: 0,
        life: Uuid::nil(),
        is_retiring: false,
    };
    let made = |count: u32| {
        let row = Row { revision: 0, replicas: (0..count).map(former).collect() };
        (normalised(row), [0, 1, 2].map(|engine| if engine < count { Lack::Nothing } else { Lack::Anything }))
    };
    let mut open: Vec<World> = (1..=ENGINES).map(made).collect();
    let mut seen: BTreeSet<World> = open.iter().cloned().collect();
    while let Some(world) = open.pop() {
        check_files(&world);
        let mut next = Vec::from_iter(world.0.serving().map(|_| written(world.clone())));
        for engine in 0..ENGINES {
            for (_, event) in events(engine, engine.into()) {
                let Some(after) = apply(&world.0, &event) else { continue };
                check_step(&world.0, &event, &after);
                next.push((normalised(after), files_after(world.clone(), engine, &event)));
            }
        }
        open.extend(next.into_iter().filter(|world| seen.insert(world.clone())));
    }
    seen.into_iter().map(|(row, _)| row).collect()
}

const HEADING: &str = "\
# Every transition of a replica: dsr/service/src/placer/states.rs, over all rows that three engines can reach.
# The test in dsr/service/src/placer/tests/transitions.rs compares it. WRITE_GOLDEN=1 has the test write it.
#
# Under each event is each state of the replica that the event names. `none`: its engine has no replica.
# `if ...` says what the primary of the row does, where that matters. `new number`: older orders and reports are refused.
# `others` are the further replicas of the row; those that are not listed stay as they are.
";

/// What has become of a replica, in words.
fn change(before: Option<&Replica>, after: Option<&Replica>) -> String {
    let Some(after) = after else { return "none".into() };
    let is_new = before.is_none_or(|before| before.number != after.number);
    let mark = match (before.is_some_and(|before| before.is_retiring), after.is_retiring) {
        (false, true) => ", retiring",
        // A replica that leaves never has the mark.
        (true, false) if after.state != State::Leaving => ", retiring no more",
        _ => "",
    };
    format!("{:?}{}{mark}", after.state, if is_new { ", new number" } else { "" })
}

/// What one event does with a replica in one state.
#[derive(Default)]
struct Entry {
    /// The outcomes, each with the conditions under which it was seen.
    own: BTreeMap<String, BTreeSet<&'static str>>,
    others: BTreeSet<(State, String)>,
}

fn table(rows: &BTreeSet<Row>) -> String {
    let mut entries = BTreeMap::<(&str, Option<State>), Entry>::new();
    // The engines are alike, so one of them shows it all.
    for (row, (name, event)) in rows.iter().flat_map(|row| events(0, 0).into_iter().map(move |e| (row, e))) {
        let (own, after) = (row.on(0), apply(row, &event));
        let condition = match (&event, row.primary().map(|primary| primary.state)) {
            (Event::Retire(_) | Event::Keep(_), _) if own.is_some_and(|own| own.is_retiring) => "retiring",
            (Event::Retire(_) | Event::Keep(_), _) => "not retiring",
            (_, None) => "no primary",
            (_, Some(State::Opening)) => "one opens",
            (_, Some(_)) => "one serves",
        };
        let entry = entries.entry((name, own.map(|own| own.state))).or_default();
        let outcome = after.as_ref().map_or("refused".into(), |after| change(own, after.on(0)));
        entry.own.entry(outcome).or_default().insert(condition);
        let Some(after) = after else { continue };
        for other in row.replicas.iter().filter(|other| other.engine != 0) {
            let is_resumed = matches!(&event, Event::Opened { resumed, .. }
                if other.state == State::Former && resumed.iter().any(|(engine, _)| *engine == other.engine));
            let reason = match (is_resumed, after.is_lost()) {
                (true, _) => " (if it is resumed)",
                (_, true) => " (if no complete replica is left)",
                _ => "",
            };
            if after.on(other.engine) != Some(other) {
                entry.others.insert((other.state, change(Some(other), after.on(other.engine)) + reason));
            }
        }
    }
    let mut text = HEADING.to_owned();
    let mut last = "";
    for ((name, state), entry) in &entries {
        if std::mem::replace(&mut last, name) != *name {
            writeln!(text, "\n{name}").unwrap();
        }
        let state = state.map_or("none".into(), |state| format!("{state:?}"));
        for (outcome, conditions) in &entry.own {
            let conditions = Vec::from_iter(conditions.iter().copied()).join(" or ");
            let conditions = if entry.own.len() > 1 { format!("if {conditions}") } else { String::new() };
            writeln!(text, "{}", format!("  {state:<10} -> {outcome:<30}{conditions}").trim_end()).unwrap();
        }
        for (state, outcome) in &entry.others {
            writeln!(text, "      others: {state:?} -> {outcome}").unwrap();
        }
    }
    assert_eq!(entries.len(), 14 * 12, "each event meets each of the eleven states, and no replica");
    text
}

#[test]
fn all_reachable_rows_keep_the_invariants_and_match_the_golden_table() {
    let rows = reachable_rows();
    for row in &rows {
        for (_, event) in events(ENGINES, LATE).into_iter().filter(|(name, _)| *name != "Add") {
            assert_eq!(apply(row, &event), None, "{event:?} is late for {row:?}");
        }
    }
    let (text, path) = (table(&rows), concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/replica-states.txt"));
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    for (index, (found, expected)) in text.lines().zip(golden.lines()).enumerate() {
        assert_eq!(found, expected, "line {} of {path}", index + 1);
    }
    assert_eq!(text.lines().count(), golden.lines().count(), "lines of {path}");
}

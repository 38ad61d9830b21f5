//! `sim --disks`: seeds and canaries of disks that go back, lie, or are damaged.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    process,
};

use daos_sim::disks::{Breach, Outcome, STORIES, Story};
use daos_xstream::Defect;

use crate::Arguments;

pub fn story_names() -> Vec<&'static str> {
    STORIES.iter().map(|story| story.name).collect()
}

/// The name of each canary, and the story that must notice it.
pub fn canaries() -> impl Iterator<Item = (&'static str, &'static Story)> {
    STORIES.iter().flat_map(|story| {
        story.canaries.iter().map(move |canary| match canary {
            Defect::Named(name) => (*name, story),
            Defect::Listed(bug) => panic!("canary {bug:?} has no name"),
        })
    })
}

/// Does what the arguments say. True: all went well.
pub fn run(arguments: &Arguments) -> bool {
    let only = STORIES.iter().find(|story| arguments.story.as_deref() == Some(story.name));
    let Some(wanted) = &arguments.canary else { return is_flawless(arguments, only) };
    let noticed: Vec<bool> = canaries()
        .filter(|(name, _)| wanted == "all" || wanted == name)
        .filter(|(_, story)| only.is_none_or(|only| only.name == story.name))
        .map(|(name, story)| is_noticed(arguments, name, story))
        .collect();
    if noticed.is_empty() {
        say!("these stories have no such canary; sim/README.md lists them");
    }
    !noticed.is_empty() && !noticed.contains(&false)
}

/// Whether some seed fails with the planted bug, and passes without it.
fn is_noticed(arguments: &Arguments, name: &'static str, story: &Story) -> bool {
    let run = |seed| {
        let breach = story.run(seed, Some(Defect::Named(name)), arguments.log).breach?;
        story.run(seed, None, false).breach.is_none().then_some((seed, breach))
    };
    let first = arguments.run_seeds(run, Option::is_some).into_iter().flatten().next();
    match &first {
        Some((seed, Breach { promise, story })) => {
            say!("canary {name}: noticed in seed {seed} by {promise:?}: {story}")
        }
        None => say!("canary {name}: NOT NOTICED by {:?}", story.promise),
    }
    first.is_some()
}

fn is_flawless(arguments: &Arguments, only: Option<&Story>) -> bool {
    let run = |seed| {
        let story = only.unwrap_or_else(|| Story::of_seed(seed));
        let outcome = story.run(seed, None, arguments.log);
        let differs = arguments.twice && story.run(seed, None, false).hash != outcome.hash;
        (outcome, differs)
    };
    let (outcomes, mut failures) = (arguments.run_seeds(run, |_| false), 0);
    let mut counts = BTreeMap::<_, u64>::new();
    for (outcome @ Outcome { seed, story: name, breach, .. }, differs) in &outcomes {
        *counts.entry(name).or_default() += 1;
        if arguments.json {
            say!("{}", serde_json::to_string(outcome).expect("plain data"));
        }
        match breach {
            Some(_) if arguments.json => {}
            Some(Breach { promise, story }) => {
                say!(
                    "seed {seed}: {promise:?}: {story}\n  replay: sim --disks --story {name} --seed {seed} --log"
                )
            }
            None if *differs => say!("seed {seed}: two runs have different hashes"),
            None => continue,
        }
        failures += 1;
    }
    if !arguments.json {
        let counts: Vec<_> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
        say!("{} seeds, {failures} failures; stories: {}", outcomes.len(), counts.join(", "));
    }
    failures == 0
}

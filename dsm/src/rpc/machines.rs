//! The machines on which engines run, so that an administrator finds one that is down.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

/// A message names the machines of so many engines at most.
const NAMED_MAX: usize = 3;

/// What only an engine knows of its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The machine's host name.
    pub host: String,
    /// The version of the engine's program.
    pub version: String,
}

/// Where an engine runs, or ran last. A field is `None` if the engine has not told it, as before feature level 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Machine {
    /// The engine's rank.
    pub rank: u32,
    /// The path of its fault domains.
    pub fault_path: String,
    /// The machine's host name.
    pub host: Option<String>,
    /// The network address of its first target.
    pub address: Option<String>,
    /// The version of its program.
    pub version: Option<String>,
    /// The number of its targets.
    pub targets: Option<u32>,
}

impl fmt::Display for Machine {
    /// Host, fault path and address. The host is left out if the path ends with it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host =
            self.host.as_ref().filter(|host| self.fault_path.rsplit('/').next() != Some(host.as_str()));
        let parts = host.into_iter().chain([&self.fault_path]).chain(&self.address);
        f.write_str(&Vec::from_iter(parts.map(String::as_str)).join(", "))
    }
}

/// The machines of a system's engines, and of its removed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machines(BTreeMap<u32, Machine>);

impl FromIterator<Machine> for Machines {
    fn from_iter<I: IntoIterator<Item = Machine>>(machines: I) -> Self {
        Self(machines.into_iter().map(|machine| (machine.rank, machine)).collect())
    }
}

impl Machines {
    /// The machine of an engine.
    pub fn of(&self, rank: u32) -> Option<&Machine> {
        self.0.get(&rank)
    }

    /// A message, followed by the machine of each "engine N" in it. Scripts match the message, so it stays in one piece.
    pub fn added_to(&self, message: &str) -> String {
        let mut named: Vec<&Machine> = Vec::new();
        for rest in message.split("engine ").skip(1) {
            let rank = rest.split(|next: char| !next.is_ascii_alphanumeric()).next();
            let machine = rank.and_then(|rank| self.of(rank.parse().ok()?));
            named.extend(machine.filter(|machine| named.len() < NAMED_MAX && !named.contains(machine)));
        }
        let names = named.iter().map(|machine| format!(" [engine {}: {machine}]", machine.rank));
        std::iter::once(message.to_owned()).chain(names).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_each_machine_once() {
        let machine = |rank, path: &str, host: Option<&str>| Machine {
            rank,
            fault_path: path.to_owned(),
            host: host.map(str::to_owned),
            ..Machine::default()
        };
        let machines = Machines::from_iter([
            Machine { address: Some("192.0.2.7:10001".to_owned()), ..machine(1, "rack1/n1", Some("n1")) },
            machine(12, "rack2", Some("n12")),
            machine(2, "n2", None),
            machine(3, "n3", None),
        ]);
        for (message, added) in [
            ("engine 1 is out; start engine 1", " [engine 1: rack1/n1, 192.0.2.7:10001]"),
            ("engine 12, target 1", " [engine 12: n12, rack2]"),
            ("engine 7, an engine that is 2, engine 2nd, engine ", ""),
            (
                "engine 3 engine 2 engine 12 engine 1",
                " [engine 3: n3] [engine 2: n2] [engine 12: n12, rack2]",
            ),
        ] {
            assert_eq!(machines.added_to(message), format!("{message}{added}"));
        }
    }
}

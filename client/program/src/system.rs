//! Where the engine is: the flags that every command of both programs has.

use std::{cmp::Ordering, ops::Deref, path::PathBuf, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches, error::ErrorKind};
use daos::{Client, ClientConfig, DaosError, FabricChoice, Label, System};

use crate::output::Failure;

/// How to find the system, and how to answer.
#[derive(Clone, Debug)]
pub struct SystemArguments {
    /// The folder that names the system.
    pub dir: Option<PathBuf>,
    /// The file that names it. Never set together with `dir`.
    pub agent_file: Option<PathBuf>,
    /// Whether the answer is JSON.
    pub json: bool,
    /// What the program's clients are. No flag of this group sets it.
    pub role: Role,
}

/// What a client is to the engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It works for its user, and says who it is.
    #[default]
    User,
    /// The same, but it opens containers as an administrator.
    Backup,
    /// It works for others, and so belongs to no job.
    Gateway,
    /// It says nothing of itself, so it also works while engines are upgraded.
    Manager,
}

#[derive(Args)]
struct Flags {
    /// Folder of a development engine, or of the engines of `scripts/cluster.sh`.
    #[arg(long, env = "DAOS_DIR", global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// File with the addresses of the system's engines, as an engine writes it (`daos.json`).
    #[arg(long, env = "DAOS_AGENT_FILE", global = true, value_name = "FILE")]
    agent_file: Option<PathBuf>,
    /// Answer with one JSON object.
    #[arg(long, short = 'j', global = true)]
    json: bool,
}

impl FromArgMatches for SystemArguments {
    /// A flag wins over the variable of the other flag. Clap's own conflicts do not tell the two apart.
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Flags { dir, agent_file, json } = Flags::from_arg_matches(matches)?;
        let role = Role::default();
        match matches.value_source("dir").cmp(&matches.value_source("agent_file")) {
            Ordering::Less => Ok(Self { dir: None, agent_file, json, role }),
            Ordering::Equal if dir.is_some() => Err(clap::Error::raw(
                ErrorKind::ArgumentConflict,
                "--dir (DAOS_DIR) cannot be used with --agent-file (DAOS_AGENT_FILE); give one of these flags",
            )),
            _ => Ok(Self { dir, agent_file: None, json, role }),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl Args for SystemArguments {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl SystemArguments {
    /// The addresses of the system that the flags, or the environment, name.
    pub fn find(&self) -> Result<System, Failure> {
        Ok(System::find(self.dir.as_deref().or(self.agent_file.as_deref()))?)
    }

    /// The settings of a client in this role.
    pub fn config(&self, call_timeout: Option<Duration>) -> Result<ClientConfig, DaosError> {
        let mut config = daos::client_config(call_timeout)?;
        match self.role {
            Role::User => {}
            Role::Backup => config.as_administrator = true,
            Role::Gateway => config.description.iter_mut().for_each(|own| own.process.job = None),
            Role::Manager => config.description = None,
        }
        Ok(config)
    }

    /// Connects to the system that the flags, or the environment, name.
    pub fn connect(&self) -> Result<Connected, Failure> {
        Ok(Connected(Client::connect_with(&self.find()?, FabricChoice::Nearest, self.config(None)?)?))
    }

    /// The same, for calls that are given up after `call_timeout`.
    pub fn connect_within(&self, call_timeout: Duration) -> Result<Client, Failure> {
        let config = self.config(Some(call_timeout))?;
        Ok(Client::connect_with(&self.find()?, FabricChoice::Nearest, config)?)
    }
}

/// A command's client, which disconnects when it is dropped. An engine keeps the place of a process that only ends for 10 s or more.
pub struct Connected(pub Client);

impl Deref for Connected {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.env().clone().end();
    }
}

/// How long a program waits for the system module.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// A label, or a dash.
pub fn printed(label: &Option<Label>) -> String {
    label.as_ref().map_or_else(|| "-".to_owned(), |label| label.as_str().to_owned())
}

//! `dmg system init`: writes the server file of this machine's engines.
//!
//! It proposes what suits the machine, and asks if somebody is there to answer. No engine has to run.

mod dialogue;
mod drives;
mod files;
mod folder;
mod plan;

use std::{
    io::{self, IsTerminal},
    net::IpAddr,
    path::{Path, PathBuf},
};

use clap::Args;
use daos_program::output::{Answer, Failure, lines};
use daos_types::parse_size;
use serde_json::json;

use self::{
    dialogue::Dialogue,
    plan::{Engine, Plan},
};

const GIB: u64 = 1 << 30;
/// The smallest share of the disk with which a target works.
const TARGET_BYTES_MIN: u64 = 256 << 20;

/// What the engine of this machine is to be.
#[derive(Debug, Args)]
pub struct Init {
    /// Where the server file goes.
    #[arg(long, short, default_value = "/etc/daos/server.yml", value_name = "FILE")]
    output: PathBuf,
    /// Folder on the disk that is to hold the data; with drives, only the engines' own files [default: /var/lib/daos].
    #[arg(long, value_name = "DIR")]
    storage: Option<PathBuf>,
    /// Block devices for the data, or none [default: all blank local NVMe drives, unless a folder or a size is given].
    #[arg(long, value_delimiter = ',', value_name = "DEVICE,...")]
    drives: Vec<PathBuf>,
    /// Provider of the network, as dmg network scan lists it [default: with drives RDMA if the address has it, else socket].
    /// A further machine of a system needs that of the others.
    #[arg(long, value_parser = provider)]
    provider: Option<String>,
    /// Targets of each engine, one core each [default: at most its cores but one].
    #[arg(long)]
    targets: Option<u32>,
    /// Space on the disk for all data, for example 500GiB [default: nine tenths of what is free].
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    /// Memory of each engine that caches metadata and small values [default: a quarter of the space, at most half of the memory].
    #[arg(long, value_parser = parse_size)]
    memory: Option<u64>,
    /// Address at which other machines reach this one [default: none do; with drives that of an RDMA card; with --replicas the one that leads out].
    #[arg(long)]
    address: Option<IpAddr>,
    /// Port of the first target; the others follow.
    #[arg(long, default_value_t = 31316)]
    port: u16,
    /// Engines that keep the metadata of a system of several, the same on each machine: 1, 3 or 5 addresses with commas between.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    replicas: Vec<IpAddr>,
    /// How many engines may fail at once: the rd_fac of new pools. 1 gives two replicas.
    #[arg(long, default_value_t = 1, requires = "replicas")]
    copies: u8,
    /// Take the place of a server file that is there.
    #[arg(long)]
    force: bool,
    /// Ask nothing: use what is proposed.
    #[arg(long, short)]
    yes: bool,
}

impl Init {
    fn folder(&self) -> &Path {
        self.storage.as_deref().unwrap_or(Path::new("/var/lib/daos"))
    }
}

/// The name without `ofi+`. It goes into the file unquoted.
fn provider(text: &str) -> Result<String, &'static str> {
    let name = text.trim_start_matches("ofi+");
    // A slip for `socket`, and a trial provider of libfabric.
    let is_name = !name.is_empty()
        && text != "sockets"
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_;".contains(letter));
    is_name
        .then(|| name.to_owned())
        .ok_or("name a provider that dmg network scan lists, such as socket or ofi+verbs")
}

/// Writes the file.
pub fn run(init: &Init, is_json: bool) -> Result<Answer, Failure> {
    if init.output.exists() && !init.force {
        let message = format!("{} is there already; --force writes it anew", init.output.display());
        return Err(Failure::new(17, message));
    }
    let asks = !init.yes && !is_json && io::stdin().is_terminal() && io::stdout().is_terminal();
    let plan = plan(init, Dialogue { asks })?;
    let secret_note = write(init, &plan)?;
    let Plan { provider, engines, mut notes } = plan;
    notes.extend(secret_note);
    // The file stays: the obstacle may go away, as when the disk is mounted later.
    let findings = super::check::of_machine(&init.output);
    let obstacles = findings.iter().filter_map(|line| line.strip_prefix("wrong"));
    notes.extend(obstacles.map(|text| format!("an engine cannot work here yet: {}", text.trim_start())));
    notes.push(format!("look at it, then: daos_engine --config {} --check", init.output.display()));
    notes.push(how_to_start(&engines));
    let summaries = engines.iter().map(|engine| format!("{}: {}", init.output.display(), engine.summary()));
    let text = lines(summaries.chain(notes.iter().cloned()));
    let first = &engines[0];
    let response = json!({
        "file": init.output, "storage": first.storage, "targets": first.targets, "address": first.address,
        "memory_gib": first.memory_gib, "blocks_gib": first.blocks_gib, "next": notes,
        "engines": engines, "provider": provider,
    });
    Ok(Answer::new(response, text))
}

fn plan(init: &Init, dialogue: Dialogue) -> Result<Plan, Failure> {
    match &drives::chosen(init, dialogue)?[..] {
        [] => folder::plan(init, dialogue),
        _ if init.size.is_some() => {
            Err(Failure::new(22, "drives are used whole; leave out --size, or --drives"))
        }
        chosen => drives::plan(init, chosen, dialogue),
    }
}

/// Makes the folders, the secret and the server file. Returns a note about the secret.
fn write(init: &Init, plan: &Plan) -> Result<Option<String>, Failure> {
    for engine in &plan.engines {
        files::make_folder(&engine.storage)?;
        engine.pmem.as_deref().map(files::make_folder).transpose()?;
    }
    let (first, secret) = (&plan.engines[0], std::path::absolute(&init.output)?.with_file_name("secret"));
    // Without a secret, other machines could connect to the address, and no user there could be let in.
    let is_exposed = !first.address.is_loopback();
    let secret = (!init.replicas.is_empty() || plan.engines.len() > 1 || is_exposed).then_some(&*secret);
    let note = secret.map(|secret| files::secret(secret, &first.storage)).transpose()?;
    files::write(&init.output, 0o644, &plan.text(&init.replicas, init.copies, secret))?;
    Ok(match init.replicas[..] {
        [] => is_exposed.then(|| "users on other machines need a key: dmg user add".to_owned()),
        _ => note,
    })
}

fn how_to_start(engines: &[Engine]) -> String {
    let start = match engines.len() {
        1 => "then start the engine: systemctl enable --now daos-engine".to_owned(),
        count => {
            let units: Vec<_> = (0..count).map(|engine| format!("daos-engine@{engine}")).collect();
            format!("then start the engines: systemctl enable --now {}", units.join(" "))
        }
    };
    match engines.iter().all(|engine| folder::formatted(&engine.storage).is_some()) {
        true => format!("{start}; {} is formatted, and what it holds is there", engines[0].storage.display()),
        false => format!("{start}; and run dmg storage format"),
    }
}

//! `daos agent`: gives the users of a node without an engine their keys.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Write},
    os::{
        fd::AsFd,
        unix::{
            fs::{FileTypeExt, PermissionsExt},
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use daos::agent::{self, NodeKey};
use daos_program::{
    durations::seconds_within,
    output::{Answer, Failure, warn},
    system::SystemArguments,
};
use daos_types::input::Limit;

const KEY_FILE: Limit = Limit { what: "a node's key", bytes_max: 4096 };

#[derive(Debug, Args)]
pub struct Agent {
    /// What dmg node add has printed. Only its owner may be able to read it. It is read anew for each caller.
    #[arg(long, value_name = "FILE", default_value = "/etc/daos/node.key")]
    node_key: PathBuf,
    /// For how long a user's key opens new connections, from 2s to 7d. Clients ask for the next one in time.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds_within(2..=7 * 86_400))]
    lifetime: u64,
}

pub fn run(system: &SystemArguments, Agent { node_key, lifetime }: &Agent) -> Result<Answer, Failure> {
    let (system, lifetime) = (system.find()?.system, Duration::from_secs(*lifetime));
    let key = || read(node_key).map_err(|why| format!("{}: {why}", node_key.display()));
    // With systemd's socket it runs without a good key, and tells each caller. Otherwise the callers would start it again and again.
    let listener = match rustix::net::sockopt::socket_acceptconn(io::stdin()) {
        Ok(true) => io::stdin().as_fd().try_clone_to_owned()?.into(),
        _ => key().map_err(|why| Failure::new(22, why)).and_then(|_| listen())?,
    };
    let _ = writeln!(io::stderr(), "daos agent: giving keys of system {system:?}");
    loop {
        match listener.accept() {
            // The line fits into the socket, so no caller can hold the agent up.
            Ok((mut caller, _)) => {
                let line = agent::answer(&caller, &system, key(), lifetime);
                let _ = caller.set_nonblocking(true).and_then(|()| caller.write_all(&line));
            }
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {
                warn(&format!("a caller is lost: {error}"))
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn read(path: &Path) -> Result<NodeKey, String> {
    let file = File::open(path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => format!("{error}; run the agent as root"),
        _ => format!("{error}; dmg node add prints a key for it"),
    })?;
    let found = file.metadata().map_err(|error| error.to_string())?;
    if !found.is_file() {
        return Err("it is no regular file; name the file with the key".to_owned());
    }
    if found.permissions().mode() & 0o077 != 0 {
        return Err("whoever reads it can act as any user of this node; chmod 600 it".to_owned());
    }
    let text = KEY_FILE.read_text(file).map_err(|error| error.to_string())?;
    text.parse().map_err(|_| {
        "it holds no node's key; an administrator must put the line of dmg node add there".to_owned()
    })
}

fn listen() -> Result<UnixListener, Failure> {
    let path = agent::socket();
    let failed = |error: io::Error| Failure::new(5, format!("cannot listen at {}: {error}", path.display()));
    if UnixStream::connect(&path).is_ok() {
        return Err(Failure::new(98, format!("another agent listens at {}", path.display())));
    }
    if let Some(folder) = path.parent().filter(|folder| !folder.exists() && *folder != Path::new("")) {
        fs::create_dir(folder)
            .and_then(|()| fs::set_permissions(folder, Permissions::from_mode(0o755)))
            .map_err(failed)?;
    }
    if path.symlink_metadata().is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(failed(io::Error::other("it exists, and is no socket")));
    }
    // A client that finds no socket takes the node for one without an agent. So the old one is replaced in one step.
    let new = path.with_extension(std::process::id().to_string());
    let listener = UnixListener::bind(&new).map_err(failed)?;
    fs::set_permissions(&new, Permissions::from_mode(0o666))
        .and_then(|()| fs::rename(&new, &path))
        .map_err(failed)?;
    Ok(listener)
}

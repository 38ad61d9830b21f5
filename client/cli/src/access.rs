//! Who may do what with a pool or a container: the commands of both programs.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use daos::{Acl, Capabilities, Client, DaosError, Entry, OpenOptions, Ownership, Principal};
use daos_program::{
    accounts::numbers_of,
    output::{Answer, Failure, warn},
};
use serde_json::json;

/// What is done with the list of a pool or container, which `Place` names.
#[derive(Clone, Debug, Subcommand)]
#[expect(clippy::enum_variant_names, reason = "they are the names of the commands")]
pub enum AclCommand<Place: Args> {
    /// Print who may do what.
    GetAcl {
        #[command(flatten)]
        place: Place,
    },
    /// Let somebody do something, or something else than before.
    UpdateAcl {
        #[command(flatten)]
        place: Place,
        /// A::USER@:PERMISSIONS or A:G:GROUP@:PERMISSIONS, by name or number. OWNER@, GROUP@ and EVERYONE@ work, too.
        ///
        /// In a pool: r or t connects. c creates containers. d destroys ANY container. w is c and d together. T evicts connections.
        ///
        /// In a container: r reads, w writes, d destroys it. t and T read and change properties. o changes the owner.
        ///
        /// In both: a and A read and change this list. The owner of a container always has these two.
        #[arg(long, short, value_name = "ENTRY", required = true)]
        entry: Vec<String>,
    },
    /// Take an entry away.
    DeleteAcl {
        #[command(flatten)]
        place: Place,
        /// Whose: USER@, g:GROUP@, OWNER@, GROUP@ or EVERYONE@.
        #[arg(long, short, value_name = "PRINCIPAL")]
        principal: String,
    },
    /// Replace the whole list.
    OverwriteAcl {
        #[command(flatten)]
        place: Place,
        /// File with an entry on each line, as get-acl prints them.
        #[arg(long, short = 'f', value_name = "FILE")]
        acl_file: PathBuf,
    },
}

impl<Place: Args> AclCommand<Place> {
    /// Whose list it is.
    pub fn place(&self) -> &Place {
        match self {
            Self::GetAcl { place }
            | Self::UpdateAcl { place, .. }
            | Self::DeleteAcl { place, .. }
            | Self::OverwriteAcl { place, .. } => place,
        }
    }
}

/// Works with the list of a pool.
pub async fn of_pool<Place: Args>(
    client: &Client,
    name: &str,
    work: &AclCommand<Place>,
) -> Result<Answer, Failure> {
    let pool = client.pool_connect_as(name, Capabilities::READ).await?;
    let handle = pool.handle();
    let outcome = run(
        work,
        async || handle.get_acl().await.map_err(DaosError::from),
        async |before, acl| handle.swap_acl(before, acl).await.map_err(DaosError::from),
    )
    .await;
    pool.disconnect().await?;
    outcome
}

/// Works with the list of a container.
pub async fn of_container<Place: Args>(
    client: &Client,
    (pool, container): (&str, &str),
    work: &AclCommand<Place>,
) -> Result<Answer, Failure> {
    let pool = client.pool_connect_as(pool, Capabilities::READ).await?;
    let outcome = async {
        // The list is no data: permissions a and A are enough, and the service checks them with each request.
        let options = OpenOptions { capabilities: Capabilities::NONE, ..OpenOptions::READ };
        let container = pool.container_open(container, options).await?;
        let handle = container.handle();
        let outcome = run(
            work,
            async || handle.get_acl().await.map_err(DaosError::from),
            async |before, acl| handle.swap_acl(before, acl).await.map_err(DaosError::from),
        )
        .await;
        container.close().await?;
        outcome
    };
    let outcome = outcome.await;
    pool.disconnect().await?;
    outcome
}

async fn run<Place: Args>(
    work: &AclCommand<Place>,
    get: impl AsyncFn() -> Result<Ownership, DaosError>,
    swap: impl AsyncFn(Acl, Acl) -> Result<bool, DaosError>,
) -> Result<Answer, Failure> {
    let mut ownership = get().await?;
    if let AclCommand::GetAcl { .. } = work {
        return Ok(shown(&ownership));
    }
    let mut acl = edited(work, &ownership.acl)?;
    while !swap(ownership.acl.clone(), acl.clone()).await? {
        ownership = get().await?;
        // Its file may be a pipe, which can be read only once.
        if !matches!(work, AclCommand::OverwriteAcl { .. }) {
            acl = edited(work, &ownership.acl)?;
        }
    }
    if acl.entries().is_empty() {
        let before = Vec::from_iter(ownership.acl.entries().iter().map(Entry::to_string)).join(" ");
        let before = if before.is_empty() { "no entry" } else { &before };
        warn(&format!("warning: the access list is empty now, and admits nobody; it had {before}"));
    }
    ownership.acl = acl;
    Ok(shown(&ownership))
}

/// The list that a command makes of another one.
fn edited<Place: Args>(work: &AclCommand<Place>, acl: &Acl) -> Result<Acl, Failure> {
    let mut entries = acl.entries().to_vec();
    match work {
        AclCommand::GetAcl { .. } => {}
        AclCommand::UpdateAcl { entry, .. } => {
            for text in entry {
                let new = parsed(text)?;
                entries.retain(|old| old.principal != new.principal);
                entries.push(new);
            }
        }
        AclCommand::DeleteAcl { principal, .. } => {
            let (flags, name) = principal.strip_prefix("g:").map_or(("", &principal[..]), |name| ("G", name));
            let flags = if name == "GROUP@" { "G" } else { flags };
            let gone = parsed(&format!("A:{flags}:{}:", name.trim_start_matches("u:")))?.principal;
            let before = entries.len();
            entries.retain(|entry| entry.principal != gone);
            // New containers lack this entry, and scripts remove it to make sure of that.
            if entries.len() == before && gone != Principal::OwnerGroup {
                return Err(Failure::new(
                    2,
                    format!("the list has no entry of {principal}; get-acl shows it"),
                ));
            }
        }
        AclCommand::OverwriteAcl { acl_file, .. } => {
            let text = crate::input::acl_file(acl_file);
            let text = text.map_err(|error| Failure::new(22, format!("{}: {error}", acl_file.display())))?;
            let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
            entries = lines.filter(|line| !line.is_empty()).map(parsed).collect::<Result<_, _>>()?;
            if entries.is_empty() {
                let text = "has no entry, so the list stays as it is; to admit nobody, write A::OWNER@:";
                return Err(Failure::new(22, format!("{} {text}", acl_file.display())));
            }
        }
    }
    Acl::try_from(entries).map_err(|error| Failure::new(22, error.to_string()))
}

fn shown(ownership: &Ownership) -> Answer {
    let entries: Vec<String> = ownership.acl.entries().iter().map(Entry::to_string).collect();
    let owner = ownership.owner;
    let text = format!("# owner {}, group {}\n{}", owner.uid, owner.gid, entries.join("\n"));
    Answer::new(json!({ "owner": owner, "entries": entries }), text)
}

/// An entry whose user or group may be named.
fn parsed(text: &str) -> Result<Entry, Failure> {
    if let Ok(entry) = text.parse() {
        return Ok(entry);
    }
    let parts: Vec<&str> = text.split(':').collect();
    let numbered = match parts[..] {
        [kind, flags, principal, permissions] if principal.len() > 1 && principal.ends_with('@') => {
            let name = &principal[..principal.len() - 1];
            let (database, what) = if flags == "G" { ("group", "group") } else { ("passwd", "user") };
            match number_of(database, name) {
                Some(number) => Some(format!("{kind}:{flags}:{number}@:{permissions}")),
                None if name.chars().any(char::is_lowercase) => {
                    return Err(Failure::new(22, format!("this machine has no {what} {name}")));
                }
                None => None,
            }
        }
        _ => None,
    };
    let entry = numbered.as_deref().unwrap_or(text).parse::<Entry>();
    entry.map_err(|error| Failure::new(22, error.to_string()))
}

/// The number of a user (`passwd`) or a group.
fn number_of(database: &str, name: &str) -> Option<u32> {
    numbers_of(database, name).next()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_have_names() {
        assert_eq!(parsed("A::root@:rw").expect("an entry").to_string(), "A::0@:rw");
        assert_eq!(parsed("A:G:root@:r").expect("an entry").to_string(), "A:G:0@:r");
        assert_eq!(parsed("A::EVERYONE@:r").expect("an entry").to_string(), "A::EVERYONE@:r");
        for wrong in ["A::nobody-of-this-name@:r", "A::root@:xyz", "root:rw", ""] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}

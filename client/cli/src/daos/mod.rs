//! `daos`: work with pools, containers, objects and files.

mod accounting;
mod agent;
mod arguments;
mod arrays;
mod attributes;
mod containers;
mod diff;
mod epochs;
mod files;
mod locks;
mod mount_usage;
mod objects;
mod options;
mod past;
mod rounds;
mod scan;
mod streams;
mod tree;
mod verify;

use std::process::ExitCode;

use clap::CommandFactory;
use daos::{Capabilities, Client, Container, OpenOptions, Pool};
use daos_program::{
    output::{Answer, Failure, finish, finish_partly, parse},
    system::Role,
};

use self::{
    arguments::{Command, ContainerCommand, ContainerPath, Daos, FilesystemCommand, PoolCommand},
    attributes::Work,
    past::ContainerPast,
};
use crate::{completion::completion, pools};

/// The program.
pub fn main() -> ExitCode {
    let mut arguments: Daos = match parse("daos") {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    if let Command::Completion { shell } = arguments.command {
        return finish("daos", false, Ok(completion(shell, &mut Daos::command(), "daos")));
    }
    let json = arguments.system.json;
    if arguments.as_admin {
        if !suits_backup(&arguments.command) {
            let text = "--as-admin only reads and takes snapshots; leave it out for this command";
            return finish("daos", json, Err(Failure::new(22, text)));
        }
        arguments.system.role = Role::Backup;
    }
    if let Command::Filesystem(FilesystemCommand::Usage(command)) = &arguments.command {
        return finish("daos", json, mount_usage::run(command, json));
    }
    if let Command::Agent(agent) = &arguments.command {
        return finish("daos", json, agent::run(&arguments.system, agent));
    }
    if let Command::Filesystem(FilesystemCommand::Verify(tree)) = &arguments.command {
        return match verify::run(&arguments.system, tree) {
            Ok((answer, false)) => finish_partly(
                "daos",
                json,
                answer,
                Failure::new(5, "not all can be read; the report names it"),
            ),
            outcome => finish("daos", json, outcome.map(|(answer, _)| answer)),
        };
    }
    if let Command::Filesystem(FilesystemCommand::Accounting(command)) = &arguments.command {
        return finish("daos", json, accounting::run(&arguments.system, command));
    }
    if let Command::Filesystem(FilesystemCommand::Find(find)) = &arguments.command {
        return scan::find::main(&arguments.system, find);
    }
    if let Command::Filesystem(FilesystemCommand::Past(command)) = &arguments.command {
        return past::of_files(&arguments.system, command);
    }
    if let Command::Container(ContainerCommand::Past(ContainerPast::Mirror(mirror))) = &arguments.command {
        return finish("daos", json, past::mirror::run(&arguments.system, mirror));
    }
    let outcome =
        arguments.system.connect().and_then(|client| client.block_on(run(&client, arguments.command, json)));
    finish("daos", json, outcome)
}

/// Engines refuse changes through an administrator's container handle. These commands would change something without one.
fn suits_backup(command: &Command) -> bool {
    use ContainerCommand::{Create, Destroy, Past, SetOwner};
    use ContainerPast::{Promote, Receive, Rollback};
    !matches!(
        command,
        Command::Pool(PoolCommand::SetAttr { .. } | PoolCommand::DelAttr { .. })
            | Command::Container(
                Create { .. }
                    | Destroy { .. }
                    | SetOwner { .. }
                    | Past(Rollback { .. } | Receive { .. } | Promote { .. })
            )
    )
}

async fn run(client: &Client, command: Command, json: bool) -> Result<Answer, Failure> {
    match command {
        Command::Pool(PoolCommand::List) => pools::list(client).await,
        Command::Pool(PoolCommand::Query { pool }) => pools::query(client, &pool, &[]).await,
        Command::Pool(PoolCommand::Quota { pool }) => crate::quotas::own(client, &pool).await,
        Command::Pool(PoolCommand::ListContainers { pool }) => containers::list(client, &pool).await,
        Command::Pool(PoolCommand::SetAttr { pool, name, value }) => {
            attributes::of_pool(client, &pool, Work::Set(name, value)).await
        }
        Command::Pool(PoolCommand::GetAttr { pool, name }) => {
            attributes::of_pool(client, &pool, Work::Get(name)).await
        }
        Command::Pool(PoolCommand::ListAttr { pool }) => attributes::of_pool(client, &pool, Work::List).await,
        Command::Pool(PoolCommand::DelAttr { pool, name }) => {
            attributes::of_pool(client, &pool, Work::Delete(name)).await
        }
        Command::Container(command) => containers::run(client, command, json).await,
        Command::Filesystem(command) => files::run(client, command, json).await,
        Command::Kv(command) => objects::kv(client, command, json).await,
        Command::Array(command) => arrays::run(client, command, json).await,
        Command::Object(command) => objects::object(client, command, json).await,
        Command::Completion { .. } | Command::Agent(_) => unreachable!("handled before the system is asked"),
    }
}

/// A container that a command has open.
struct Opened {
    pool: Pool,
    container: Container,
}

impl Opened {
    async fn open(
        client: &Client,
        pool: &str,
        container: &str,
        options: OpenOptions,
    ) -> Result<Self, Failure> {
        // Who may only read the pool can read a container.
        let pool = match options == OpenOptions::READ {
            true => client.pool_connect_as(pool, Capabilities::READ).await?,
            false => client.pool_connect(pool).await?,
        };
        match pool.container_open(container, options).await {
            Ok(container) => Ok(Self { pool, container }),
            Err(error) => {
                let _ = pool.disconnect().await;
                Err(error.into())
            }
        }
    }

    async fn open_path(client: &Client, path: &ContainerPath, options: OpenOptions) -> Result<Self, Failure> {
        Self::open(client, &path.pool, &path.container, options).await
    }

    /// Closes what was opened, whatever came of the work, and passes its outcome on.
    async fn close<T>(self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let closed = self.container.close().await;
        let disconnected = self.pool.disconnect().await;
        let value = outcome?;
        closed?;
        disconnected?;
        Ok(value)
    }
}

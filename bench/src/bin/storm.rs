//! Many clients in one process, for `bench/storm.py`: `storm CLIENTS`. Each has its own endpoint, and its key as any client has.
//!
//! The line `call` in its input makes all of them list the pools at once. It prints a line when it is ready, and when all calls are
//! answered. Then they keep their connections alive, as idle mounts do. After the line `compute` they do nothing, as busy ranks do.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark lives in the real world")]

use std::{
    cell::{Cell, RefCell},
    env, io,
    rc::Rc,
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use anyhow::Context;
use daos::{Client, FabricChoice, System};
use daos_xstream::{Class, Env, Park, Spawn};

/// The pause between two looks at all clients: while calls are under way, and otherwise.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const IDLE_PAUSE: Duration = Duration::from_millis(400);

/// What a client does when it wakes.
fn wake(client: &Client) {
    client.env().fabric().prepare_to_park();
    client.env().fabric().unpark();
    while client.env().progress() > 0 {}
}

fn call_all(clients: &[Client]) -> anyhow::Result<()> {
    let failure = Rc::new(RefCell::new(None));
    let begin = |client: &Client| {
        let is_done = Rc::new(Cell::new(false));
        let (own, failure, done) = (client.clone(), failure.clone(), is_done.clone());
        client.env().scheduler().spawn(Class::Foreground, "call", async move {
            if let Err(error) = own.pool_list().await {
                failure.replace(Some(error));
            }
            done.set(true);
        });
        is_done
    };
    let mut waiting: Vec<_> = clients.iter().map(|client| (client, begin(client))).collect();
    for round in 1_u32.. {
        waiting.retain(|(client, is_done)| {
            wake(client);
            !is_done.get()
        });
        if waiting.is_empty() {
            break;
        }
        if round.is_multiple_of(20) {
            clients.iter().for_each(wake);
        }
        thread::sleep(BUSY_PAUSE);
    }
    failure.take().map_or(Ok(()), |error| Err(error.into()))
}

fn main() -> anyhow::Result<()> {
    let count: usize = env::args().nth(1).context("usage: storm CLIENTS")?.parse()?;
    let system = System::find(None)?;
    let clients = (0..count).map(|_| Client::connect_to(&system, FabricChoice::Network));
    let (clients, (sender, lines)) = (clients.collect::<Result<Vec<_>, _>>()?, channel());
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    // A client's first connection touches fresh memory, which the ranks of a job do on as many cores.
    for client in &clients {
        client.block_on(client.pool_list())?;
        client.caller().hang_up(&system.service_addresses());
        wake(client);
    }
    println!("ready");
    let mut computes = false;
    loop {
        match lines.recv_timeout(IDLE_PAUSE) {
            Ok(line) if line == "compute" => computes = true,
            Ok(_) => {
                computes = false;
                call_all(&clients)?;
                println!("done");
            }
            Err(RecvTimeoutError::Timeout) if computes => {}
            Err(RecvTimeoutError::Timeout) => clients.iter().for_each(wake),
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

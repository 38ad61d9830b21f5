//! A client of a lone engine has no network. It opens one when that engine has become a system.

use std::time::Duration;

use daos_xstream::{Clock, Env};
use daos_xstream_ofi::{OfiConfig, OfiFabric};

use crate::{ClientEnv, System, client::is_local, key::secured};

/// Reads the engine's `daos.json` again, and gets a key from it. Returns its rank; `None` while it is alone or does not run.
pub fn open_network(env: &ClientEnv, before: &System) -> Option<u32> {
    let system = System::find_while(Some(&before.first_folder()?), || false)
        .ok()
        .filter(System::may_have_more_engines)?;
    let address = system.service_addresses().into_iter().find(|address| !is_local(address))?;
    let (clock, rank) = (env.clock().clone(), system.ranks.first()?.rank);
    let below =
        OfiFabric::open(OfiConfig::client_of(address), move || clock.now(), env.rng().clone()).ok()?;
    env.add_network(secured(below, &system, env.clock(), Duration::ZERO).ok()?);
    Some(rank)
}

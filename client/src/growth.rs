//! A client of a lone engine has no network. It opens one when that engine has become a system.

use std::{rc::Rc, time::Duration};

use daos_xstream::Env;

use crate::{ClientEnv, System, client::is_local, key::Network};

/// Reads the engine's `daos.json` again, and gets a key from it. Returns its rank; `None` while it is alone or does not run.
pub fn open_network(env: &ClientEnv, before: &System) -> Option<u32> {
    let system = System::find_while(Some(&before.first_folder()?.join("daos.json")), || false)
        .ok()
        .filter(System::may_have_more_engines)?;
    system.service_addresses().into_iter().find(|address| !is_local(address))?;
    let rank = system.ranks.first()?.rank;
    let (network, fabric) = Network::open(&system, (env.clock(), env.rng()), Duration::ZERO).ok()?;
    env.add_network(fabric);
    env.locals().insert(Rc::new(network));
    Some(rank)
}

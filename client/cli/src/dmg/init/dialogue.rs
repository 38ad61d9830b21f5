//! The questions of `dmg system init`. Without anybody to answer, each takes what is proposed.

use std::{
    io::{self, BufRead, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
};

use daos_program::output::Failure;
use daos_types::{parse_size, text::escape};

use super::{GIB, Init};

#[derive(Clone, Copy)]
pub struct Dialogue {
    /// Whether somebody is there to answer.
    pub asks: bool,
}

impl Dialogue {
    pub fn ask(self, question: &str, proposed: String) -> Result<String, Failure> {
        if self.asks { answered(question, proposed) } else { Ok(proposed) }
    }

    pub fn size(self, question: &str, proposed: u64) -> Result<u64, Failure> {
        let text = self.ask(question, format!("{}GiB", proposed / GIB))?;
        // Nobody means bytes here.
        let unit = if text.bytes().all(|digit| digit.is_ascii_digit()) { "GiB" } else { "" };
        parse_size(&(text + unit)).map_err(|error| Failure::new(22, error))
    }

    pub fn targets(self, question: &str, proposed: u32) -> Result<u32, Failure> {
        let targets = self.ask(question, proposed.to_string())?;
        targets.parse().map_err(|_| Failure::new(22, format!("{targets:?} is no number of targets")))
    }

    /// Where the first engine listens. `fastest` is proposed if the flags lead to no address.
    pub fn address(self, init: &Init, fastest: Option<IpAddr>) -> Result<IpAddr, Failure> {
        let address = init.address.unwrap_or_else(|| {
            // One of the replicas may be this machine.
            let is_own = |address: &&IpAddr| UdpSocket::bind((**address, 0)).is_ok();
            let own = init.replicas.iter().find(is_own).copied();
            let outward = || match (init.replicas.first(), fastest) {
                (None, _) => fastest,
                // The default route rarely leads over an RDMA card.
                (Some(replica), Some(_)) => address_towards(*replica),
                (Some(_), None) => address_towards(Ipv4Addr::new(192, 0, 2, 1).into()),
            };
            own.or_else(outward).unwrap_or(Ipv4Addr::LOCALHOST.into())
        });
        let address = self.ask("Address at which other machines reach this one", address.to_string())?;
        address.parse().map_err(|_| Failure::new(22, format!("{address:?} is no address")))
    }
}

/// Asks a person; an empty line takes what is proposed.
fn answered(question: &str, proposed: String) -> Result<String, Failure> {
    print!("{question} [{}]: ", escape(&proposed));
    io::stdout().flush()?;
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        return Err(Failure::new(125, "given up; nothing was written"));
    }
    let line = line.trim();
    Ok(if line.is_empty() { proposed } else { line.to_owned() })
}

/// The address with which this machine would talk to `other`. Nothing is sent.
fn address_towards(other: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((other, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

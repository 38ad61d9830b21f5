//! Which of the two fabrics reaches an address.
//!
//! An engine at `tcp://` has no sockets if it is of release 0.4.0, or if a firewall lets only libfabric's ports pass. A caller loads
//! libfabric only if somebody listens at its port, so an absent engine makes nobody do that.

use std::{cell::RefCell, collections::BTreeMap, pin::pin, time::Duration};

use daos_xstream::{Address, Fabric, FabricError, PeerId, Time};
use daos_xstream_ofi::OfiFabric;
use daos_xstream_socket::{CallError, Callee, resolve};
use futures_util::future::{Either, select};

use crate::{
    Network, SOCKET,
    fabric::{Inner, of_libfabric},
    opening::place_beside,
};

/// The scheme of libfabric's provider for TCP.
pub(crate) const TCP: &str = "tcp";
/// How long TCP's handshake may take while libfabric remains to be tried.
pub(crate) const PATIENCE: Duration = Duration::from_millis(200);
/// For how long a failure of an engine's sockets is remembered.
const MEMORY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Ways {
    /// When the sockets of a host last sent nothing back, not even a refusal. Further calls try libfabric at the same time.
    silent: RefCell<BTreeMap<String, Time>>,
    /// The peers that were reached over libfabric in place of sockets.
    detours: RefCell<BTreeMap<Address, PeerId>>,
}

impl Network {
    /// The connection that there is to `address`, unless that is one of libfabric's own.
    #[inline]
    pub(crate) fn find(&self, address: &Address) -> Option<PeerId> {
        let Inner { sockets, libfabric, ways, .. } = &*self.0;
        sockets.find(address).or_else(|| {
            let detour = ways.detours.borrow().get(address).copied();
            detour.filter(|peer| libfabric.get().is_some_and(|fabric| fabric.has(*peer))).map(of_libfabric)
        })
    }

    pub(crate) async fn choose(&self, address: &Address) -> Result<PeerId, FabricError> {
        match (address.fabric(), self.0.libfabric.get()) {
            (SOCKET, _) => self.0.sockets.connect(address).await,
            (TCP, _) => self.connect_either(address).await,
            (_, Some(libfabric)) => libfabric.connect(address).await.map(of_libfabric),
            (_, None) => self.call_beside(address, None)?.await.map_err(|error| error.at(address)),
        }
    }

    fn call_beside(
        &self,
        address: &Address,
        patience: Option<Duration>,
    ) -> Result<impl Future<Output = Result<PeerId, CallError>> + use<>, FabricError> {
        let place = resolve(address)?;
        let callee = Callee { place: place_beside(place), beside: Some(place.port()), patience };
        Ok(self.0.sockets.call(address, callee))
    }

    async fn connect_either(&self, address: &Address) -> Result<PeerId, FabricError> {
        let Inner { ways, now, .. } = &*self.0;
        let host = address.without_xstream();
        if ways.silent.borrow().get(host).is_none_or(|time| now() >= *time + MEMORY) {
            match self.call_beside(address, Some(PATIENCE))?.await {
                Ok(peer) => return Ok(peer),
                Err(CallError::Absent | CallError::Foreign) => {
                    let peer = self.detour(address).await?;
                    // The engine may have been starting.
                    return Ok(self.call_beside(address, Some(PATIENCE))?.await.unwrap_or(peer));
                }
                Err(CallError::Dropped | CallError::Silent) => {
                    ways.silent.borrow_mut().insert(host.to_owned(), now());
                }
                Err(error) => return Err(error.at(address)),
            }
        }
        // The way may only be long, or the engine slow.
        let peer = match select(pin!(self.call_beside(address, None)?), pin!(self.detour(address))).await {
            Either::Left((Ok(peer), _)) => peer,
            Either::Left((Err(error @ CallError::Busy), _)) => return Err(error.at(address)),
            Either::Left((Err(_), detour)) => return detour.await,
            Either::Right((Ok(peer), _)) => return Ok(peer),
            Either::Right((Err(error), patient)) => patient.await.map_err(|_| error)?,
        };
        ways.silent.borrow_mut().remove(host);
        Ok(peer)
    }

    /// Connects over libfabric in place of sockets.
    async fn detour(&self, address: &Address) -> Result<PeerId, FabricError> {
        let place = resolve(address)?;
        let knock = Callee { place, beside: None, patience: None };
        match self.0.sockets.call(&format!("{SOCKET}://{place}").parse()?, knock).await {
            Ok(_) | Err(CallError::Busy) => {}
            Err(error) => return Err(error.at(address)),
        }
        let without = |why| FabricError::Unreachable(format!("{address} on its sockets, and {why}"));
        let peer = self.libfabric_toward(address).map_err(without)?.connect(address).await?;
        // If nobody waits for this call any more, later ones still find its connection.
        self.0.ways.detours.borrow_mut().insert(address.clone(), peer);
        tracing::debug!(%address, "its sockets do not answer, so it is reached over libfabric");
        Ok(of_libfabric(peer))
    }

    fn libfabric_toward(&self, address: &Address) -> Result<&OfiFabric, FabricError> {
        let Inner { libfabric, open_libfabric, .. } = &*self.0;
        if let Some(open) = libfabric.get() {
            return Ok(open);
        }
        let open = open_libfabric
            .as_ref()
            .ok_or_else(|| FabricError::Failed("this side has no libfabric".to_owned()))?;
        open(address).map(|opened| libfabric.get_or_init(|| opened))
    }
}

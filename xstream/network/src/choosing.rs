//! Which of the two fabrics reaches an address.
//!
//! An engine at `tcp://` has no sockets if it is of release 0.4.0, or if a firewall lets only libfabric's ports pass. An engine that is
//! restarting looks the same for a while. Its callers must not stay on libfabric afterwards.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use daos_xstream::{Address, Fabric, FabricError, PeerId, Time};
use daos_xstream_ofi::OfiFabric;
use daos_xstream_socket::{CallError, Callee, resolve};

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
    /// The sockets that have answered a client, and since when they fail. Their engine is taken for away then, and libfabric is not loaded.
    answered: RefCell<BTreeMap<Address, Option<Time>>>,
    /// When the sockets of a host last sent nothing back, not even a refusal. Further calls do not wait for them.
    dropped: RefCell<BTreeMap<String, Time>>,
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
        Ok(self
            .0
            .sockets
            .call(address, Callee { place: place_beside(place), beside: place.port(), patience }))
    }

    async fn connect_either(&self, address: &Address) -> Result<PeerId, FabricError> {
        let Inner { ways, now, .. } = &*self.0;
        let host = address.without_xstream();
        let answered = |peer| {
            ways.dropped.borrow_mut().remove(host);
            ways.answered
                .borrow_mut()
                .extend(self.0.open_libfabric.is_some().then(|| (address.clone(), None)));
            peer
        };
        let is_recent = |time: &Time| now() < *time + MEMORY;
        if ways
            .answered
            .borrow_mut()
            .get_mut(address)
            .is_some_and(|failed| is_recent(failed.get_or_insert(now())))
        {
            return self.call_beside(address, None)?.await.map(answered).map_err(|error| error.at(address));
        }
        let was_dropped = ways.dropped.borrow().get(host).is_some_and(is_recent);
        let failure = match was_dropped {
            true => CallError::Dropped,
            false => match self.call_beside(address, Some(PATIENCE))?.await {
                Ok(peer) => return Ok(answered(peer)),
                Err(CallError::Absent | CallError::Foreign) => CallError::Absent,
                Err(CallError::Dropped) => {
                    ways.dropped.borrow_mut().insert(host.to_owned(), now());
                    CallError::Dropped
                }
                Err(error) => return Err(error.at(address)),
            },
        };
        let begun = now();
        let reached = match self.libfabric_toward(address) {
            Ok(libfabric) => libfabric.connect(address).await,
            Err(why) => Err(FabricError::Unreachable(format!("{address} on its sockets, and {why}"))),
        };
        let peer = match reached {
            Ok(peer) => peer,
            // The way may only be long.
            Err(error) if failure == CallError::Dropped && self.0.libfabric.get().is_none() => {
                return self.call_beside(address, None)?.await.map(answered).map_err(|_| error);
            }
            Err(error) => return Err(error),
        };
        ways.detours.borrow_mut().insert(address.clone(), peer);
        // The engine may have come back meanwhile. If nobody waits for this call, later ones still find its connection.
        let again = self.call_beside(address, Some(PATIENCE))?;
        if (failure == CallError::Absent || now().since(begun) > PATIENCE)
            && let Ok(peer) = again.await
        {
            ways.detours.borrow_mut().remove(address);
            return Ok(answered(peer));
        }
        tracing::debug!(%address, ?failure, "its sockets do not answer, so it is reached over libfabric");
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

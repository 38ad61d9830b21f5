//! A network on which a test reads, changes, holds back and repeats what one endpoint moves.

use std::{cell::RefCell, future::Future, rc::Rc};

use daos_xstream::{Access, Address, Credentials, Fabric, FabricError, IoBuffer, PeerId, RemoteBuffer, Sink};
use daos_xstream_ofi::OfiFabric;

type Change = Box<dyn FnOnce(&mut [u8])>;

#[derive(Default)]
pub struct Wire {
    /// The bytes of each pull and push, before a change.
    pub transfers: Vec<Vec<u8>>,
    /// What happens to the next one.
    pub change: Option<Change>,
    /// Each message that the endpoint has sent, also if it was lost.
    pub messages: Vec<Vec<u8>>,
    /// So many of the next messages are lost.
    pub losses: usize,
    pub is_busy: bool,
}

impl Wire {
    fn carry(&mut self, buffer: &mut IoBuffer) {
        self.transfers.push(buffer.as_slice().to_vec());
        if let Some(change) = self.change.take() {
            change(buffer.as_mut_slice());
        }
    }
}

#[derive(Clone)]
pub struct Tap {
    pub network: OfiFabric,
    pub wire: Rc<RefCell<Wire>>,
}

impl Fabric for Tap {
    type Exposed = <OfiFabric as Fabric>::Exposed;

    fn addresses(&self) -> Vec<Address> {
        self.network.addresses()
    }

    fn connect(&self, address: &Address) -> impl Future<Output = Result<PeerId, FabricError>> {
        self.network.connect(address)
    }

    fn disconnect(&self, peer: PeerId) {
        self.network.disconnect(peer);
    }

    fn credentials(&self, _: PeerId) -> Option<Credentials> {
        None
    }

    fn message_bytes_max(&self) -> usize {
        self.network.message_bytes_max()
    }

    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        let mut wire = self.wire.borrow_mut();
        match wire.losses {
            _ if wire.is_busy => return Err(FabricError::Busy),
            0 => self.network.send(peer, parts)?,
            _ => wire.losses -= 1,
        }
        wire.messages.push(parts.concat());
        Ok(())
    }

    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        self.network.poll(limit, sink)
    }

    fn expose(
        &self,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Self::Exposed, (IoBuffer, FabricError)> {
        self.network.expose(peer, buffer, access)
    }

    fn remote(&self, exposed: &Self::Exposed) -> RemoteBuffer {
        self.network.remote(exposed)
    }

    fn withdraw(&self, exposed: Self::Exposed) -> IoBuffer {
        self.network.withdraw(exposed)
    }

    fn read(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        let (read, wire) = (self.network.read(peer, remote, skip, buffer), self.wire.clone());
        async move {
            let (mut buffer, result) = read.await;
            wire.borrow_mut().carry(&mut buffer);
            (buffer, result)
        }
    }

    fn write(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        mut buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        self.wire.borrow_mut().carry(&mut buffer);
        self.network.write(peer, remote, skip, buffer)
    }
}

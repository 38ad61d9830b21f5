//! Endpoints on loopback, and raw connections that may send anything. Time passes only when a test says so.

#![allow(clippy::disallowed_methods, reason = "tests of a real backend run in the real world")]

mod frames;
mod hostile;
mod messages;
mod transfers;

use std::{
    cell::Cell,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    pin::pin,
    sync::mpsc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use daos_xstream::{Address, Fabric, FabricCounters, IoBuffer, PeerId, Sink, Time, conformance};
use daos_xstream_socket::{
    SocketConfig, SocketFabric,
    frame::{Frame, HEAD_BYTES},
};

thread_local! {
    static NOW: Cell<Time> = const { Cell::new(Time(0)) };
}

fn anywhere() -> SocketConfig {
    SocketConfig::server(([127, 0, 0, 1], 0).into())
}

fn pattern(length: usize, seed: u8) -> IoBuffer {
    IoBuffer::copy_of(&Vec::from_iter((0..length).map(|at| (at / 7) as u8 ^ seed)))
}

#[derive(Default)]
struct Inbox {
    messages: Vec<(PeerId, Vec<u8>)>,
    closed: Vec<PeerId>,
}

impl Sink for Inbox {
    fn message(&mut self, peer: PeerId, bytes: &[u8]) {
        self.messages.push((peer, bytes.to_vec()));
    }

    fn closed(&mut self, peer: PeerId) {
        self.closed.push(peer);
    }
}

/// An endpoint, and what has arrived at it.
struct Node {
    fabric: SocketFabric,
    inbox: Inbox,
}

impl Node {
    fn new(config: SocketConfig) -> Self {
        Self { fabric: SocketFabric::open(config, || NOW.get()).unwrap(), inbox: Inbox::default() }
    }

    fn address(&self) -> Address {
        self.fabric.addresses().remove(0)
    }

    fn poll(&mut self) -> usize {
        self.fabric.poll(64, &mut self.inbox)
    }

    /// Polls until nothing happens any more.
    fn settle(&mut self) {
        while (0..32).map(|_| self.poll()).sum::<usize>() > 0 {}
    }

    fn counters(&self) -> FabricCounters {
        let mut found = FabricCounters::default();
        self.fabric.visit_counters(&mut |_, counters| found = counters);
        found
    }
}

fn run_until(nodes: &mut [&mut Node], mut done: impl FnMut(&mut [&mut Node]) -> bool) {
    let give_up = Instant::now() + Duration::from_secs(30);
    while !done(nodes) {
        assert!(Instant::now() < give_up, "timed out");
        nodes.iter_mut().for_each(|node| _ = node.poll());
    }
}

fn drive<T>(nodes: &mut [&mut Node], future: impl Future<Output = T>) -> T {
    let (mut future, mut output) = (pin!(future), Poll::Pending);
    run_until(nodes, |_| {
        output = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        output.is_ready()
    });
    let Poll::Ready(output) = output else { unreachable!() };
    output
}

/// Lets so many milliseconds pass, in steps after which the nodes poll.
fn pass(nodes: &mut [&mut Node], milliseconds: u64) {
    for _ in 0..milliseconds / 50 {
        NOW.set(NOW.get() + Duration::from_millis(50));
        nodes.iter_mut().for_each(|node| node.settle());
    }
}

/// Connects a new client. Returns it, its peer, and the server's.
fn client_of(server: &mut Node) -> (Node, PeerId, PeerId) {
    let (mut client, address) = (Node::new(SocketConfig::client()), server.address());
    let fabric = client.fabric.clone();
    let to_server = drive(&mut [server, &mut client], fabric.connect(&address)).unwrap();
    fabric.send(to_server, &[b"first"]).unwrap();
    run_until(&mut [server], |nodes| {
        nodes[0].inbox.messages.last().is_some_and(|(_, bytes)| bytes == b"first")
    });
    (client, to_server, server.inbox.messages.pop().unwrap().0)
}

struct Both {
    server: Node,
    client: Node,
    to_server: PeerId,
    to_client: PeerId,
}

impl Both {
    fn new() -> Self {
        let mut server = Node::new(anywhere());
        let (client, to_server, to_client) = client_of(&mut server);
        Self { server, client, to_server, to_client }
    }

    fn nodes(&mut self) -> [&mut Node; 2] {
        [&mut self.server, &mut self.client]
    }

    fn request(&mut self) {
        self.client.fabric.send(self.to_server, &[b"request"]).unwrap();
        run_until(&mut self.nodes(), |nodes| nodes[0].inbox.messages.pop().is_some());
    }

    fn reply(&mut self) {
        self.server.fabric.send(self.to_client, &[b"reply"]).unwrap();
        run_until(&mut self.nodes(), |nodes| nodes[1].inbox.messages.pop().is_some());
    }
}

/// A connection that keeps to no protocol.
struct Raw(TcpStream);

impl Raw {
    fn silent(place: SocketAddr) -> Self {
        let stream = TcpStream::connect(place).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    /// One that the server has welcomed, and its number there.
    fn welcomed(server: &mut Node) -> (Self, PeerId) {
        let mut raw = Self::silent(server.fabric.place().unwrap());
        raw.send(
            server,
            &[Frame::Hello { beside: 0 }.to_bytes(), Frame::Message { length: 0 }.to_bytes()].concat(),
        );
        run_until(&mut [server], |nodes| !nodes[0].inbox.messages.is_empty());
        let mut welcome = [0; HEAD_BYTES];
        raw.0.read_exact(&mut welcome).unwrap();
        assert_eq!(welcome, Frame::Welcome.to_bytes());
        (raw, server.inbox.messages.pop().unwrap().0)
    }

    /// Sends as much as the server takes before it ends the connection.
    fn send(&mut self, server: &mut Node, mut bytes: &[u8]) {
        run_until(&mut [server], |_| match self.0.write(bytes) {
            Ok(sent) => bytes.split_off(..sent).is_some() && bytes.is_empty(),
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        });
        server.settle();
    }

    fn is_closed(&mut self) -> bool {
        !self.0.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

#[test]
fn it_is_a_fabric() {
    let (start, (tell, told)) = (Instant::now(), mpsc::channel());
    let now = move || Time(start.elapsed().as_nanos() as u64);
    let engine = std::thread::spawn(move || {
        let fabric = SocketFabric::open(anywhere(), now).unwrap();
        conformance::serve(fabric, now, |mut addresses| tell.send(addresses.remove(0)).unwrap());
    });
    conformance::call(SocketFabric::open(SocketConfig::client(), now).unwrap(), now, &told.recv().unwrap())
        .unwrap();
    engine.join().unwrap();
}

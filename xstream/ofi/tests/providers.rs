//! What differs between providers.
#![allow(clippy::disallowed_methods, reason = "tests of a real backend run in the real world")]

mod common;

use common::{Node, client_of, drive, join, listening, open, run_until};
use daos_xstream::{Access, Fabric, IoBuffer, PeerId};
use daos_xstream_ofi::{DEFAULT_PROVIDER, OfiConfig, providers_at};

fn pair(config: OfiConfig) -> (Node, Node, PeerId, PeerId) {
    let server = Node::new(open(config));
    let address = server.fabric.addresses().remove(0);
    join(server, Node::new(client_of(&address)), &address)
}

#[test]
fn only_an_address_has_providers() {
    assert_eq!(providers_at("127.0.0.1")[0], DEFAULT_PROVIDER);
    assert!(providers_at("lo").is_empty());
}

#[test]
fn without_write_order_a_pong_waits_for_earlier_writes() {
    let (mut server, mut client, to_server, to_client) = pair(listening(DEFAULT_PROVIDER));
    server.fabric.distrust_write_order();
    let expose = || client.fabric.expose(to_server, IoBuffer::zeroed(64), Access::Write).expect("exposed");
    let (written, fenced) = (expose(), expose());
    // The fence sends a ping, which is ahead of the write's acknowledgement.
    drop(fenced);
    client.poll();
    client.fabric.send(to_server, &[b"after the ping"]).expect("sent");
    let write = server.fabric.write(to_client, client.fabric.remote(&written), 0, IoBuffer::zeroed(64));
    run_until("the ping", &mut [&mut server], |nodes| !nodes[0].inbox.messages.is_empty());
    server.poll();
    server.fabric.send(to_client, &[b"ahead of the pong"]).expect("sent");
    let mut received = 0;
    run_until("the message", &mut [], |_| {
        received += client.poll();
        !client.inbox.messages.is_empty()
    });
    assert_eq!(received, 1, "a pong was sent before the write had completed");
    assert_eq!(drive("the write", &mut [&mut server, &mut client], write).1, Ok(()));
    run_until("the fence", &mut [&mut server, &mut client], |nodes| {
        nodes[1].fabric.counters().buffers_fenced == 0
    });
}

#[test]
fn memory_is_kept_where_a_lost_peer_could_still_write_it() {
    for (provider, kept) in [(DEFAULT_PROVIDER, 0), ("udp;ofi_rxd", 2)] {
        let (_server, client, to_server, _) = pair(listening(provider));
        let expose =
            || client.fabric.expose(to_server, IoBuffer::zeroed(64), Access::Write).expect("exposed");
        let (before, after) = (expose(), expose());
        drop(before);
        client.fabric.disconnect(to_server);
        drop(after);
        assert_eq!(client.fabric.counters().buffers_lost, kept, "{provider}");
    }
}

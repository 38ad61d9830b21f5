//! Messages, and the beginning and end of connections.

use daos_xstream::{FabricError, Park};
use daos_xstream_socket::{CallError, Callee, frame::MESSAGE_BYTES_MAX};

use super::*;

#[test]
fn both_ends_send_until_they_are_refused_and_nothing_is_lost() {
    let Both { mut server, mut client, to_server, to_client } = Both::new();
    let message = |number: usize| pattern(MESSAGE_BYTES_MAX - number % 100, number as u8);
    let fill = |node: &Node, peer| {
        (0..).find(|number| node.fabric.send(peer, &[message(*number).as_slice()]).is_err()).unwrap()
    };
    let sent = [fill(&client, to_server), fill(&server, to_client)];
    assert!(client.fabric.is_stalled(to_server));
    assert_eq!(client.fabric.send(to_server, &[b"refused"]), Err(FabricError::Busy));
    run_until(&mut [&mut server, &mut client], |nodes| {
        [0, 1].map(|at| nodes[at].inbox.messages.len()) == sent
    });
    for node in [&mut server, &mut client] {
        node.settle();
        assert!(
            node.inbox
                .messages
                .iter()
                .enumerate()
                .all(|(number, (_, bytes))| bytes == message(number).as_slice())
        );
    }
}

#[test]
fn a_poll_keeps_to_its_limit_and_does_not_park_with_the_rest() {
    let mut both = Both::new();
    (0..10).for_each(|number| both.client.fabric.send(both.to_server, &[&[number]]).unwrap());
    let Node { fabric, inbox } = &mut both.server;
    while fabric.poll(3, inbox) == 0 {}
    assert!(inbox.messages.len() == 3 && !fabric.prepare_to_park());
    both.server.settle();
    assert!(both.server.inbox.messages.iter().map(|(_, bytes)| bytes[0]).eq(0..10));
    assert!(both.server.fabric.prepare_to_park());
}

#[test]
fn a_message_that_may_wait_leaves_with_the_next_one_or_when_somebody_polls() {
    let hurries: [fn(&mut Both); 3] = [
        |both| both.client.fabric.send(both.to_server, &[b"next"]).unwrap(),
        |both| (0..4).for_each(|_| _ = both.client.poll()),
        |both| _ = both.client.fabric.prepare_to_park(),
    ];
    for hurry in hurries {
        // The kernel's timer ends the wait after 200 ms, so a slow machine may have to try again.
        let was_held = (0..20).any(|_| {
            let mut both = Both::new();
            both.client.fabric.expect_more(both.to_server);
            both.client.fabric.send(both.to_server, &[b"late"]).unwrap();
            both.client.poll();
            both.server.settle();
            let was_held = both.server.inbox.messages.is_empty();
            hurry(&mut both);
            both.server.settle();
            was_held && !both.server.inbox.messages.is_empty()
        });
        assert!(was_held);
    }
}

#[test]
fn the_end_of_a_peer_is_told_once_and_its_number_is_dead() {
    let Both { mut server, client, to_client, .. } = Both::new();
    drop(client);
    run_until(&mut [&mut server], |nodes| !nodes[0].inbox.closed.is_empty());
    let (_next, _, number) = client_of(&mut server);
    assert!(server.inbox.closed == [to_client] && number != to_client);
    assert_eq!(server.fabric.send(to_client, &[b"late"]), Err(FabricError::PeerGone));
}

#[test]
fn a_restart_at_the_same_address_is_noticed_at_once() {
    let Both { server, mut client, to_server, .. } = Both::new();
    let (place, address, fabric) = (server.fabric.place().unwrap(), server.address(), client.fabric.clone());
    drop(server);
    run_until(&mut [&mut client], |nodes| nodes[0].inbox.closed == [to_server]);
    assert!(matches!(drive(&mut [&mut client], fabric.connect(&address)), Err(FabricError::Unreachable(_))));
    let mut server = Node::new(SocketConfig::server(place));
    assert_ne!(drive(&mut [&mut server, &mut client], fabric.connect(&address)).unwrap(), to_server);
}

#[test]
fn idle_peers_stay_and_silent_ones_go() {
    let mut both = Both::new();
    pass(&mut both.nodes(), 100_000);
    both.request();
    pass(&mut [&mut both.client], 3900);
    assert!(both.client.inbox.closed.is_empty());
    pass(&mut [&mut both.client], 500);
    assert_eq!(both.client.inbox.closed, [both.to_server]);

    let mut both = Both::new();
    pass(&mut [&mut both.server], 39_000);
    assert!(both.server.inbox.closed.is_empty());
    pass(&mut [&mut both.server], 3000);
    assert_eq!(both.server.inbox.closed, [both.to_client]);
}

#[test]
fn an_endpoint_that_has_not_polled_blames_nobody() {
    let mut both = Both::new();
    pass(&mut [&mut both.client], 2500);
    both.server.settle();
    NOW.set(NOW.get() + Duration::from_secs(9));
    both.client.settle();
    both.request();
    assert!(both.client.inbox.closed.is_empty());
}

#[test]
fn a_call_says_why_it_has_failed() {
    let (mut server, mut client) =
        (Node::new(SocketConfig { beside: 7, ..anywhere() }), Node::new(SocketConfig::client()));
    let (address, place, fabric) = (server.address(), server.fabric.place().unwrap(), client.fabric.clone());
    let call = |beside| {
        fabric.call(
            &address,
            Callee { place, beside: Some(beside), patience: Some(Duration::from_millis(200)) },
        )
    };
    assert_eq!(drive(&mut [&mut server, &mut client], call(8)), Err(CallError::Foreign));
    // The kernel accepts for a server that stands still.
    let waiting = [call(7), call(7)];
    pass(&mut [&mut client], 5200);
    assert!(waiting.into_iter().all(|call| drive(&mut [&mut client], call) == Err(CallError::Silent)));
    assert!(matches!(drive(&mut [], server.fabric.connect(&address)), Err(FabricError::BadAddress(_))));
    drop(server);
    assert_eq!(drive(&mut [&mut client], call(7)), Err(CallError::Absent));
    assert!(client.inbox.closed.is_empty() && fabric.load() == (0, 0, 0));
}

#[test]
fn version_six_of_the_internet_protocol_works() {
    client_of(&mut Node::new(SocketConfig::server("[::1]:0".parse().unwrap())));
}

//! What a peer or a stranger cannot do to an endpoint.

use daos_xstream::{FabricError, RemoteBuffer};
use daos_xstream_socket::frame::{BULK_BYTES_MAX, MESSAGE_BYTES_MAX};

use super::*;

fn guarded() -> SocketConfig {
    SocketConfig { admission_timeout: Some(Duration::from_secs(10)), strangers_max: 20, ..anywhere() }
}

fn with_body(frame: Frame, length: usize) -> Vec<u8> {
    [&frame.to_bytes()[..], &vec![1; length]].concat()
}

#[test]
fn garbage_ends_its_connection_and_no_other() {
    let mut both = Both::new();
    let too_long = Frame::Message { length: MESSAGE_BYTES_MAX as u32 + 1 };
    let lies = [
        too_long,
        Frame::Hello { beside: 0 },
        Frame::Refused { tag: 1 },
        Frame::Data { tag: 1, length: 1 },
        Frame::Eager { key: 1, length: u32::MAX },
    ];
    for lie in lies.map(Frame::to_bytes).iter().chain(&[[0; HEAD_BYTES], [0xff; HEAD_BYTES]]) {
        let (mut raw, peer) = Raw::welcomed(&mut both.server);
        raw.send(&mut both.server, lie);
        assert!(raw.is_closed() && both.server.inbox.closed.pop() == Some(peer));
    }
    for first in
        [&b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n"[..], &Frame::Message { length: 0 }.to_bytes()]
    {
        let mut raw = Raw::silent(both.server.fabric.place().unwrap());
        raw.send(&mut both.server, first);
        assert!(
            raw.is_closed() && both.server.inbox.closed.is_empty() && both.server.inbox.messages.is_empty()
        );
    }
    both.request();
    assert_eq!((both.server.counters().lies, both.server.fabric.load()), (9, (1, 0, 0)));
}

#[test]
fn connections_that_prove_nothing_are_ended_despite_noise() {
    let mut server = Node::new(guarded());
    let mut silent = Raw::silent(server.fabric.place().unwrap());
    let ((mut noisy, stranger), (mut client, _, admitted)) =
        (Raw::welcomed(&mut server), client_of(&mut server));
    server.fabric.admit(admitted);
    for second in 1..=11 {
        noisy.send(&mut server, &Frame::Ping.to_bytes());
        pass(&mut [&mut server, &mut client], 1000);
        assert_eq!([silent.is_closed(), noisy.is_closed()], [second >= 5, second >= 10], "after {second} s");
    }
    assert!(server.inbox.closed == [stranger] && server.fabric.load() == (1, 0, 0));
}

#[test]
fn strangers_take_bounded_room_and_keep_nobody_out() {
    let mut server = Node::new(guarded());
    let (_client, _, admitted) = client_of(&mut server);
    server.fabric.admit(admitted);
    let mut silent = Vec::from_iter((0..100).map(|_| Raw::silent(server.fabric.place().unwrap())));
    server.settle();
    assert_eq!(
        (server.fabric.load().0, silent.iter_mut().filter_map(|raw| raw.is_closed().then_some(())).count()),
        (21, 80)
    );
    pass(&mut [&mut server], 100);
    client_of(&mut server);
    assert!(server.inbox.closed.is_empty());
}

#[test]
fn a_full_endpoint_refuses_at_once() {
    let mut server = Node::new(SocketConfig { peers_max: 1, ..anywhere() });
    let (_first, mut second) = (client_of(&mut server), Node::new(SocketConfig::client()));
    let (fabric, address) = (second.fabric.clone(), server.address());
    let refusal = drive(&mut [&mut server, &mut second], fabric.connect(&address));
    assert_eq!(refusal, Err(FabricError::Unreachable(address.to_string())));
}

#[test]
fn eager_data_is_bounded_and_expires() {
    let mut server = Node::new(guarded());
    let flood = |raw: &mut Raw, server: &mut Node| {
        (0..100).for_each(|key| {
            raw.send(server, &with_body(Frame::Eager { key, length: BULK_BYTES_MAX as u32 }, BULK_BYTES_MAX))
        });
        server.fabric.load().2 >> 20
    };
    let mut all = Vec::from_iter((0..5).map(|_| Raw::welcomed(&mut server)));
    assert_eq!(flood(&mut all[0].0, &mut server), 0, "a stranger's data is kept");
    all.iter().for_each(|(_, peer)| server.fabric.admit(*peer));
    let kept = Vec::from_iter(all.iter_mut().map(|(raw, _)| flood(raw, &mut server)));
    assert!(kept[0] <= 16 && (60..=64).contains(&kept[4]), "{kept:?} MiB");
    pass(&mut [&mut server], 22_000);
    assert_eq!(server.fabric.load(), (5, 0, 0));
}

#[test]
fn what_waits_for_a_peer_that_does_not_read_is_bounded() {
    for question in [Frame::Ping, Frame::Get { tag: 1, key: 1, skip: 0, length: 1 }] {
        let mut server = Node::new(anywhere());
        let (mut raw, peer) = Raw::welcomed(&mut server);
        while server.fabric.send(peer, &[&[0; 16_000]]).is_ok() {}
        let questions = question.to_bytes().repeat(4096);
        let rounds = (0..200).take_while(|_| {
            raw.send(&mut server, &questions);
            server.inbox.closed.is_empty()
        });
        assert!(rounds.count() < 200);
    }
}

/// Its answers always find messages waiting, which made it count as one that does not read.
#[test]
fn a_peer_that_reads_may_ask_for_ever_on_a_full_link() {
    let mut server = Node::new(anywhere());
    let (mut raw, peer) = Raw::welcomed(&mut server);
    for _ in 0..6 {
        while server.fabric.send(peer, &[&[0; 16_000]]).is_ok() {}
        raw.send(&mut server, &Frame::Ping.to_bytes().repeat(2000));
        run_until(&mut [&mut server], |nodes| {
            raw.is_closed() || nodes[0].fabric.send(peer, &[b"room"]).is_ok()
        });
        assert_eq!(server.inbox.closed, []);
    }
}

#[test]
fn a_stranger_gets_few_answers() {
    let mut server = Node::new(guarded());
    let [(mut stranger, id), (mut admitted, other)] = [(); 2].map(|()| Raw::welcomed(&mut server));
    server.fabric.admit(other);
    for raw in [&mut stranger, &mut admitted] {
        raw.send(&mut server, &Frame::Ping.to_bytes().repeat(100));
    }
    assert_eq!(server.inbox.closed, [id]);
}

#[test]
fn a_peer_that_trickles_holds_no_transfer_for_long() {
    let mut server = Node::new(anywhere());
    let ((mut raw, peer), fabric) = (Raw::welcomed(&mut server), server.fabric.clone());
    let read = fabric.read(peer, RemoteBuffer { key: 1, offset: 0, length: 1000 }, 0, IoBuffer::zeroed(1000));
    for _ in 0..32 {
        raw.send(&mut server, &with_body(Frame::Data { tag: 1, length: 1 }, 1));
        pass(&mut [&mut server], 1000);
    }
    assert_eq!(drive(&mut [], read).1, Err(FabricError::PeerGone));
}

#[test]
fn floods_starve_nobody() {
    let mut both = Both::new();
    let mut floods = Vec::from_iter((0..3).map(|_| Raw::welcomed(&mut both.server).0));
    let messages = with_body(Frame::Message { length: 992 }, 992).repeat(64);
    let mut places = [0; 3];
    for poll in 0..1000 {
        for (raw, place) in floods.iter_mut().zip(&mut places) {
            *place = (*place + raw.0.write(&messages[*place..]).unwrap_or(0)) % messages.len();
        }
        if poll % 100 == 0 {
            both.client.fabric.send(both.to_server, &[b"honest"]).unwrap();
        }
        both.server.poll();
        both.server.inbox.messages.retain(|(peer, _)| *peer == both.to_client);
        assert!(poll % 100 < 30 || both.server.inbox.messages.len() == poll / 100 + 1, "at poll {poll}");
    }
}

#[test]
fn clients_that_die_under_load_leave_nothing_behind() {
    let mut server = Node::new(anywhere());
    let stream = [
        with_body(Frame::Eager { key: 1, length: 100 }, 100),
        with_body(Frame::Data { tag: 1, length: 50 }, 50),
        with_body(Frame::Message { length: 50 }, 50),
    ]
    .concat();
    for cut in 0..stream.len() {
        let (mut raw, peer) = Raw::welcomed(&mut server);
        drop(server.fabric.read(
            peer,
            RemoteBuffer { key: 2, offset: 0, length: 100 },
            0,
            IoBuffer::zeroed(100),
        ));
        raw.send(&mut server, &stream[..cut]);
        drop(raw);
        run_until(&mut [&mut server], |nodes| nodes[0].inbox.closed.pop() == Some(peer));
        assert!(server.fabric.load() == (0, 0, 0) && server.inbox.messages.is_empty());
    }
}

//! A client's soft limit on open files. It belongs to the process, so this test has a program of its own.

mod common;

use std::{
    net::TcpListener,
    pin::pin,
    task::{Context, Waker},
};

use daos_xstream::{Address, Fabric};

fn limit() -> libc::rlimit {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one structure of that type.
    assert_eq!(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) }, 0);
    limit
}

/// The soft limit of a client that began with `soft`, and has called 64 targets.
fn after_calls(soft: u64) -> u64 {
    let lowered = libc::rlimit { rlim_cur: soft, ..limit() };
    // SAFETY: the kernel reads one structure of that type.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const lowered) }, 0);
    let targets = [(); 64].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let address = |target: &TcpListener| format!("tcp://{}", target.local_addr().unwrap()).parse().unwrap();
    let addresses: [Address; 64] = targets.each_ref().map(address);
    let client = common::client_of(&addresses[0]);
    let mut calls = addresses.each_ref().map(|address| Box::pin(client.connect(address)));
    for call in &mut calls {
        assert!(pin!(call).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    limit().rlim_cur
}

#[test]
fn it_is_raised_only_if_the_targets_need_it_and_the_user_allows_it() {
    assert_eq!(after_calls(1024), 1024);
    assert!(after_calls(256) > 1024);
    // SAFETY: no other thread of this program reads the environment.
    unsafe { std::env::set_var("DAOS_KEEP_FILE_LIMIT", "1") };
    assert_eq!(after_calls(256), 256);
}

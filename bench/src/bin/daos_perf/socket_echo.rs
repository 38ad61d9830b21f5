//! An echo over one TCP connection on loopback, with nothing but `send` and `recv`.

#![allow(clippy::disallowed_methods, reason = "a floor is measured without the runtime")]

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    thread::sleep,
    time::{Duration, Instant},
};

use daos_xstream_ofi::pingpong::Pace;

/// Reads something, and spins until there is something. 0 is the end.
fn receive(mut stream: &TcpStream, place: &mut [u8]) -> io::Result<usize> {
    loop {
        match stream.read(place) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

/// The far side: prints its address, then answers one caller. It spins unless it `parks`.
pub fn serve(parks: bool) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(!parks)?;
    let mut message = [0; 1 << 16];
    loop {
        match receive(&stream, &mut message)? {
            0 => return Ok(()),
            length => stream.write_all(&message[..length])?,
        }
    }
}

/// The times of round trips of `bytes` to the far side at `address`.
pub fn measure(address: &str, bytes: usize, pace: Pace) -> io::Result<Vec<Duration>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    let mut message = vec![0; bytes];
    let round_trip = |_| {
        sleep(pace.pause);
        let (start, mut received) = (Instant::now(), 0);
        stream.write_all(&message)?;
        while received < bytes {
            match receive(&stream, &mut message[received..])? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                length => received += length,
            }
        }
        Ok(start.elapsed())
    };
    let mut times = (0..pace.warm_up + pace.rounds).map(round_trip).collect::<io::Result<Vec<_>>>()?;
    Ok(times.split_off(pace.warm_up))
}

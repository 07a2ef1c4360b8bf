//! A TCP proxy that makes a local server seem distant. It needs no privileges, and does not limit bandwidth.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// Starts a proxy to `server` that runs until the benchmark exits, and returns its address.
pub(crate) fn proxy(server: SocketAddr, round_trip: Duration) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || {
                // The TCP handshake.
                thread::sleep(round_trip);
                let Ok(server) = TcpStream::connect(server) else { return };
                thread::scope(|scope| {
                    scope.spawn(|| forward(&client, &server, round_trip / 2));
                    forward(&server, &client, round_trip / 2);
                });
            });
        }
    });
    address
}

/// Copies one direction, and delivers each chunk `delay` after it was read.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) {
    let _ = to.set_nodelay(true);
    let (sender, in_transit) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let _ = sender.send((Instant::now() + delay, buffer[..length].to_vec()));
            }
        });
        let _ = in_transit.iter().try_for_each(|(due, chunk)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)
        });
        let _ = to.shutdown(Shutdown::Write);
    });
}

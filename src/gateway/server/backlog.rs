//! Closes a listening socket, and keeps the connections in its backlog, which the kernel would reset.
//!
//! It asks the kernel directly, because Tokio accepts nothing until its reactor has seen the connection.

use std::{io, net::SocketAddr};

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// Linux's default limit for a backlog. Without a bound, a flood of connections could keep the socket open.
const CONNECTIONS_MAX: usize = 4096;

pub(super) fn close_tcp(listener: TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    let backlog = listener.into_std().map(|listener| drain(|| listener.accept())).unwrap_or_default();
    let register = |(stream, from): (std::net::TcpStream, SocketAddr)| {
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, from))
    };
    backlog.into_iter().filter_map(register).collect()
}

pub(super) fn close_unix(listener: UnixListener) -> Vec<UnixStream> {
    let backlog = listener.into_std().map(|listener| drain(|| listener.accept())).unwrap_or_default();
    let register = |(stream, _): (std::os::unix::net::UnixStream, _)| {
        stream.set_nonblocking(true).ok()?;
        UnixStream::from_std(stream).ok()
    };
    backlog.into_iter().filter_map(register).collect()
}

/// Calls a non-blocking `accept` until no connection waits. It skips those that fail.
fn drain<T>(accept: impl FnMut() -> io::Result<T>) -> Vec<T> {
    std::iter::repeat_with(accept)
        .take(CONNECTIONS_MAX)
        .take_while(|accepted| !accepted.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock))
        .flatten()
        .collect()
}

//! One QUIC endpoint: everything that a node sends to other nodes and receives from them.
//!
//! ```text
//!  gossip   calls   feeds   data          what the actors and the router see: `Net`, `Peer`
//!     \       |       |      /
//!   peers: one connection to each address, dialled when needed, shared by all
//!     |
//!   accept (serve.rs): handshake, hello, then one task a stream, answered by `PeerService`
//!     |
//!   quinn endpoint on the socket and runtime that the `World` provides
//! ```
//!
//! Invariants: a [`Peer`] exists only after its certificate was verified and found to carry its
//! name; everything that arrives on a connection is attributed to that name. At most one usual dial to an
//! address runs at a time, and a failed one is not repeated before its back-off. `patient_dial` may add one. Every wait on a
//! peer has a deadline.
//!
//! - **Data, copies and calls have separate limits**, and the connection window covers all stream windows, so slow
//!   clients cannot stall gossip. Up to 512 MiB from one peer may be buffered. Gossip uses streams, because large
//!   messages exceed a QUIC datagram.
//! - **Recovery does not wait for QUIC's backoff:** see `request/stall_probe.rs` and `net/congestion.rs`.
//! - **A busy node keeps its connections:** see `net/pulse.rs` and `net/catch_up.rs`. Its handshake timeouts stretch with its
//!   scheduling latency.
//! - **Stateless resets work across restarts**, at up to 10,000 a second, because hundreds of peers need one after a
//!   partition.
//! - **Writes also watch for a stopped stream.** quinn does not wake a writer that waits for the connection, which
//!   would leak its task.

mod address;
mod batching;
mod catch_up;
mod certificates;
mod congestion;
mod connections;
mod credentials;
mod endpoint;
mod errors;
mod exchange;
mod failures;
mod gossip;
mod graceful_close;
mod headers;
pub(crate) mod identity;
mod multiplex_client;
mod multiplex_pair;
mod multiplex_server;
mod no_socket;
mod patient_dial;
mod peer;
mod peer_service;
mod pulse;
mod refusal;
mod serve;
mod slot;
#[cfg(test)]
mod tests;
mod transport;
pub(crate) mod wire;

pub(crate) use self::{
    endpoint::{Link, Net},
    errors::{CallError, DialError},
    exchange::ExchangeError,
    peer::Peer,
    peer_service::{PeerService, StartedCall},
};

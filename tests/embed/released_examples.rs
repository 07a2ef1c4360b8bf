//! The examples of release 0.6.0, unchanged. They implement `Durable` and `KeyActor`, and must keep compiling.

#![allow(dead_code, clippy::duplicate_mod, reason = "they are only compiled, and two of them share the shop")]

#[path = "../fixtures/released/examples-0.6.0/pod.rs"]
mod pod;
#[path = "../fixtures/released/examples-0.6.0/tickets/main.rs"]
mod tickets;
#[path = "../fixtures/released/examples-0.6.0/tickets/live.rs"]
mod tickets_live;

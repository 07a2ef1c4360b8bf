//! The HTTP interface of a node: data at the root of the URL space, operations under `/-/`.
//!
//! | file | concern |
//! | --- | --- |
//! | `builder` | settings, and the gateway that they make |
//! | `listen`, `quiet` | connections: how many, how slow, how they end, and which one is closed for a new one |
//! | `nested` | the gateway as a part of the program's own server |
//! | `service` | one request: whether it is allowed here, and where it goes |
//! | `data` | a request for data, through the router and back |
//! | `operations` | the documents and changes under `/-/` |
//! | `webhook`, `signature` | what forges send after pushes, and how they prove that they sent it |
//! | `page` | the page that a person gets in a browser |
//! | `callers` | what one client may cost, and responses that come no faster |
//! | `admission` | limits of operations: how large, how many at once |
//! | `access` | who sent a request, and the names of the node (pure) |
//! | `rights` | what subjects may do, by the rules of the operator |
//! | `encrypted`, `watched` | https, and files that may change meanwhile |
//! | `background` | updates that no client waits for |
//! | `headers`, `problem` | fields that cross a hop (pure), and errors as RFC 9457 documents (pure) |
//! | `metrics`, `access_log` | Prometheus text, and a line of the log for each request |
//! | `answered` | the requests, for those who record them |
//! | `audit` | a line and an event for each change, and for each refused one |
//! | `control` | what a program lets its operator change while it runs |
//! | `body`, `progress` | request bodies and responses whose clients stand still |
//! | `state` | what all requests share |
//!
//! No path can be both: a key never has a component that begins with `-`.

mod access;
mod access_log;
mod admission;
mod answered;
mod audit;
mod background;
mod body;
mod builder;
mod callers;
mod control;
mod data;
mod encrypted;
mod headers;
mod listen;
#[cfg(feature = "metrics")]
mod metrics;
mod nested;
mod operations;
mod page;
mod problem;
mod progress;
mod quiet;
pub(crate) mod rights;
mod service;
mod signature;
mod state;
#[cfg(test)]
mod tests;
mod watched;
mod webhook;

pub use self::{
    builder::{Gateway, GatewayBuilder},
    control::Control,
    encrypted::{Certificate, ClientCertificate},
    nested::GatewayService,
    rights::{Mistake, OriginRights, Right, Rights, RightsFiles, Rules, Subject, token_line},
};

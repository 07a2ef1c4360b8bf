//! Authentication and authorization.
//!
//! ```text
//!   token --------> tokens file --\
//!   JWT ----------> issuer's keys --> subject --> rules file --> may it read, update or pin this key?
//!   certificate --> common name --/
//! ```
//!
//! | file | job |
//! | --- | --- |
//! | `authenticator` | the entry point: holds the current credentials, and re-checks open streams |
//! | `access` | identifies the sender of a request, and checks the `Host` header |
//! | `tokens`, `jwt`, `certificate` | map a credential to a subject (pure) |
//! | `principal` | authorizes the sender, and builds 401 and 403 responses |
//! | `rules` | the rules file (pure) |
//! | `rights`, `jwks` | load the files and the issuer's keys, and keep them current |
//! | `origin` | delegates authorization to a key's origin |
//!
//! **A client's address proves nothing**, because a local proxy makes every client loopback. Changes and loopback
//! listeners check `Host` against DNS rebinding.

pub(super) mod access;
pub(super) mod authenticator;
pub(super) mod certificate;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_targets;
pub(super) mod jwks;
mod jwt;
pub(super) mod origin;
pub(super) mod principal;
pub(super) mod rights;
pub(super) mod rules;
pub(super) mod tokens;

//! General mechanisms that several modules share. Look here before writing a cache, a limiter or a single flight.
//!
//! The usual crates for these read the system clock or seed their hashers randomly, which the simulator cannot allow.
//!
//! | module | mechanism |
//! | --- | --- |
//! | `body` | buffered, throttled and guarded HTTP bodies |
//! | `codec` | message framing and bincode |
//! | `deflate` | compression whose bytes no Cargo feature changes |
//! | `expiry_map` | a deadline for each key, in order of time |
//! | `fair_semaphore` | a concurrency limit that no single caller can exhaust |
//! | `header` | header values with letters beyond ASCII |
//! | `json` | JSON whose bytes no Cargo feature changes |
//! | `keyed_window` | a concurrency limit under which a slow key delays only its own callers |
//! | `log_throttle` | one line a minute for a warning that repeats |
//! | `memory` | the memory budget, and a cache that shares it |
//! | `plural` | counts in messages |
//! | `published` | a snapshot that one task replaces and others read without locks |
//! | `rate_limiter` | GCRA, alone or by key |
//! | `single_flight` | concurrent callers share one run of an operation |
//! | `ticks` | periodic messages to an actor |
//! | `trace` | trace context across nodes |
//! | `ttl_map` | a bounded cache whose entries expire |
//! | `yielding` | a yield that does not wait for a busy thread |

pub(crate) mod body;
pub(crate) mod codec;
pub(crate) mod counted;
pub(crate) mod crypto;
#[cfg(any(feature = "files", feature = "git"))]
pub(crate) mod deflate;
pub(crate) mod expiry_map;
pub(crate) mod fair_semaphore;
pub(crate) mod header;
#[cfg(feature = "files")]
pub(crate) mod json;
pub(crate) mod keyed_window;
pub(crate) mod log_throttle;
pub(crate) mod memory;
pub(crate) mod plural;
pub(crate) mod published;
pub(crate) mod rate_limiter;
pub(crate) mod running_time;
pub(crate) mod sharded;
pub(crate) mod single_flight;
pub(crate) mod ticks;
pub(crate) mod trace;
pub(crate) mod ttl_map;
pub(crate) mod yielding;

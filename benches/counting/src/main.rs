//! Times the library's own counting code, in the order in which a call runs it. A whole call varies by more than that takes.
//!
//! The modules below stand in for the parts of a node that the code names.

#![allow(dead_code, reason = "it runs only what a call does")]

#[path = "../../../src/app/common/meter.rs"]
mod meter;
#[path = "../../../src/syntax/printable.rs"]
pub(crate) mod printable;
#[path = "../../../src/core/app/report.rs"]
pub(crate) mod report;
#[path = "../../../src/core/served.rs"]
pub(crate) mod served;
#[path = "../../../src/core/app/statistics.rs"]
pub(crate) mod statistics;

mod core {
    pub(crate) use crate::served;
    pub(crate) mod app {
        pub(crate) use crate::{report, statistics};
    }
}

mod syntax {
    pub(crate) use crate::printable;
}

mod key {
    pub(crate) type NodeName = String;

    #[derive(Clone)]
    pub(crate) struct Key(pub(crate) std::sync::Arc<str>);

    impl Key {
        pub(crate) fn unescape(&self) -> std::borrow::Cow<'_, str> {
            (*self.0).into()
        }
    }
}

mod runtime {
    use std::{
        sync::atomic::AtomicU64,
        time::{Duration, Instant},
    };

    pub(crate) struct Shared {
        pub(crate) context: Context,
    }

    pub(crate) struct Context {
        pub(crate) began: Instant,
        pub(crate) services: Services,
    }

    #[derive(Default)]
    pub(crate) struct Services {
        pub(crate) actor_state_losses: AtomicU64,
    }

    impl Context {
        pub(crate) fn uptime(&self) -> Duration {
            self.began.elapsed()
        }
    }
}

use std::{hint::black_box, sync::Arc, time::Instant};

use key::Key;
use meter::{Activity, Meter};
use runtime::{Context, Services, Shared};
use tracing::{Span, error_span};

const CALLS: u32 = 100_000;
const ROUNDS: usize = 30;

fn main() {
    let shared = Arc::new(Shared { context: Context { began: Instant::now(), services: Services::default() } });
    let meter = Meter::new(shared.clone());
    let key = Key("account/7".into());
    let activity = Arc::<Activity>::default();
    measure("counting, key actor", || {
        let mut call = meter.begin_call(key.clone());
        call.enqueue(&activity);
        call.dequeue();
        drop(activity.begin_handler(shared.context.uptime()));
        call.end(None);
    });
    measure("counting, durable actor", || {
        let activity = black_box(Arc::<Activity>::default());
        let mut call = meter.begin_call(key.clone());
        call.enqueue(&activity);
        drop(activity.begin_handler(shared.context.uptime()));
        call.end(None);
    });

    tracing_subscriber::fmt().init();
    let span = || error_span!(parent: &Span::none(), "actor", "type" = %"account", id = %printable::printable(&key.0));
    let instance = span();
    // `Instrumented` enters its span for each poll, and once more to drop its future.
    let run_in = |span: Span| (0..2).for_each(|_| drop(span.enter()));
    measure("span for logs, key actor", || run_in(instance.clone()));
    measure("span for logs, durable actor", || run_in(span()));
}

/// Prints the median of the rounds.
fn measure(name: &str, call: impl Fn()) {
    let round = |_| {
        let began = Instant::now();
        (0..CALLS).for_each(|_| call());
        began.elapsed() / CALLS
    };
    let mut times = Vec::from_iter((0..ROUNDS).map(round));
    times.sort();
    println!("{name}: {:?}", times[ROUNDS / 2]);
}

//! Typed caches in front of the database.
//!
//! | file | cache |
//! | --- | --- |
//! | `rows` | values that change, expire and are invalidated |
//! | `constants` | values that must survive their nodes, and more values than fit |
//! | `types` | keys and values that gain a field |
//! | `sparse` | values that rarely change, and invalidations that overflow the log |
//! | `steady` | values that one fault must not cost |
//! | `room` | none: it decides whether `rows` and `sparse` have to evict |
//! | `ledger` | none: it decides which guarantees apply to a call |

mod constants;
mod ledger;
mod room;
mod rows;
mod sparse;
mod steady;
mod types;

use std::sync::Arc;

use self::room::Room;
use super::availability;
use crate::{
    env::{Application, Release, job},
    script::{FaultKind, Script},
};

pub(super) fn application(script: &Script) -> Application {
    let keeps_replicas = constants::must_survive(script);
    let refreshes = script.seed.is_some_and(|seed| seed.is_multiple_of(3));
    let room = if script.seed.is_some_and(|seed| seed % 5 < 2) { Room::Scarce } else { Room::Ample };
    let has_one_fault = availability::applies(script);
    let has_stalls = script.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Slow { .. }));
    let mut application = Application::new(Release {
        setup: Arc::new(move |node, env| {
            let node = sparse::setup(node, &env, room);
            let node = if has_one_fault { steady::setup(node, has_stalls) } else { node };
            constants::setup(types::setup(node, &env).cache(&rows::cache(&env, refreshes, room)), &env, keeps_replicas)
        }),
        workloads: vec![
            job(async move |client, env| rows::read(client, env, room).await),
            job(async move |client, env| rows::read(client, env, room).await),
            job(rows::write),
            job(types::read),
            job(constants::read),
            job(sparse::read),
            job(sparse::write),
        ],
    });
    application.final_checks.push(job(rows::check_healed));
    application.final_checks.push(job(sparse::check));
    if has_one_fault {
        application.current.workloads.push(job(steady::work));
        application.final_checks.push(job(steady::check_loads));
    }
    application
}

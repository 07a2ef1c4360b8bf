//! Typed caches in front of the database.
//!
//! | file | cache |
//! | --- | --- |
//! | `rows` | values that change, expire and are invalidated |
//! | `constants` | values that must survive their nodes, and more values than fit |
//! | `ledger` | none: it decides which guarantees apply to a call |

mod constants;
mod ledger;
mod rows;

use std::sync::Arc;

use crate::{
    env::{Application, Release, job},
    script::Script,
};

pub(super) fn application(script: &Script) -> Application {
    let keeps_replicas = constants::must_survive(script);
    let mut application = Application::new(Release {
        setup: Arc::new(move |node, env| constants::setup(node.cache(&rows::cache(&env)), &env, keeps_replicas)),
        workloads: vec![job(rows::read), job(rows::read), job(rows::write), job(constants::read)],
    });
    application.final_checks.push(job(rows::check_healed));
    application
}

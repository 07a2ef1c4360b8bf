//! Built-in applications, which use the library as its guide says and check what `docs/guarantees.md` promises.

mod availability;
mod backlog;
mod cache;
mod carts;
mod durable;
mod messages;
mod packages;
mod pods;
mod signups;
mod watch;

use crate::{
    env::{Application, job},
    script::{BuiltinApp, Script},
};

pub(crate) fn builtin(app: BuiltinApp, script: &Script) -> Application {
    let mut application = match app {
        BuiltinApp::Cache => cache::application(script),
        BuiltinApp::Carts => carts::application(script),
        BuiltinApp::Durable => durable::application(script),
        BuiltinApp::Messages => messages::application(script),
        BuiltinApp::Backlog => return backlog::application(script),
        BuiltinApp::Signups => return signups::application(),
        BuiltinApp::Watch => return watch::application(),
        BuiltinApp::Packages => return packages::application(script),
        BuiltinApp::Pods => return pods::application(script),
    };
    if availability::applies(script) && (app != BuiltinApp::Carts || carts::must_stay_available(script)) {
        application.final_checks.push(job(async |_, env| availability::check_probed(&env)));
    }
    application
}

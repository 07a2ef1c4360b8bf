//! Built-in applications, which use the library as its guide says and check what `docs/guarantees.md` promises.

mod cache;
mod carts;
mod durable;
mod packages;

use crate::{
    env::Application,
    script::{BuiltinApp, Script},
};

pub(crate) fn builtin(app: BuiltinApp, script: &Script) -> Application {
    match app {
        BuiltinApp::Cache => cache::application(script),
        BuiltinApp::Carts => carts::application(script),
        BuiltinApp::Durable => durable::application(),
        BuiltinApp::Packages => packages::application(script),
    }
}

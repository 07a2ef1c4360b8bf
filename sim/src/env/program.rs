//! An application's code, without its types.

use std::{any::Any, collections::BTreeMap, sync::Arc};

use datad_gossip::{Client, NodeBuilder};
use futures::future::BoxFuture;
use send_wrapper::SendWrapper;

use super::{handle::Env, store::Store};
use crate::machine::panics;

type Job = Arc<dyn Fn(Client, Env) -> BoxFuture<'static, ()> + Send + Sync>;
type CreateService = Arc<dyn Fn() -> Arc<dyn Any + Send + Sync> + Send + Sync>;
type Prepare = Arc<dyn Fn(&Store) + Send + Sync>;

/// One version of an application.
#[derive(Clone)]
pub(crate) struct Release {
    pub(crate) setup: Arc<dyn Fn(NodeBuilder, Env) -> NodeBuilder + Send + Sync>,
    pub(crate) workloads: Vec<Job>,
}

/// All that an application runs.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) current: Release,
    /// What machines start until the script's first rolling restart.
    pub(crate) previous: Option<Release>,
    pub(crate) preparations: Vec<Prepare>,
    pub(crate) services: BTreeMap<String, CreateService>,
    pub(crate) final_checks: Vec<Job>,
}

impl Application {
    pub(crate) fn new(current: Release) -> Self {
        Self { current, previous: None, preparations: Vec::new(), services: BTreeMap::new(), final_checks: Vec::new() }
    }
}

/// Boxes an async closure. Stable Rust cannot require its future to be `Send`, and a run has only one thread.
pub(crate) fn job(work: impl AsyncFn(Client, Env) + Send + Sync + 'static) -> Job {
    let work = Arc::new(work);
    Arc::new(move |client, env| {
        let work = work.clone();
        Box::pin(SendWrapper::new(async move {
            panics::catch(async { work(client, env).await }).await;
        }))
    })
}

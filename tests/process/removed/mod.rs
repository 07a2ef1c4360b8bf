//! With default settings, clients get no copy that its origin has changed, removed or made private.

mod files;
mod packages;
mod repositories;

use std::sync::{Arc, Mutex};

use futures::future::join_all;

use crate::{
    alerts::faketime,
    harness::{Answer, Cluster, Upstream, get},
    origins::mock::{Mock, response},
};

/// Just over the grace period of a denial.
const AFTER_GRACE: &str = "+16m";

/// A proxy for an origin, which can give some paths another status.
struct Gate {
    mock: Mock,
    rule: Arc<Mutex<Option<(String, u16)>>>,
}

impl Gate {
    async fn start(upstream: &Upstream) -> Self {
        let rule = Arc::<Mutex<Option<(String, u16)>>>::default();
        let current = rule.clone();
        let mock = Mock::start(Some(upstream), move |request| {
            let (part, status) = current.lock().unwrap().clone()?;
            request.path().contains(&part).then(|| response(status, &[], ""))
        });
        Self { mock: mock.await, rule }
    }

    /// Gives `status` to the paths that contain `part`.
    fn answer(&self, part: &str, status: u16) {
        *self.rule.lock().unwrap() = Some((part.to_owned(), status));
    }

    fn open(&self) {
        *self.rule.lock().unwrap() = None;
    }

    fn files_url(&self) -> String {
        format!("{}/files", self.mock.url)
    }
}

/// Kills all nodes, and starts them with clocks that are ahead by `offset`. Returns false if this machine cannot do that.
async fn restart_later(cluster: &mut Cluster, offset: &str) -> bool {
    let Some(library) = faketime() else { return false };
    for node in &mut cluster.nodes {
        node.kill9();
        node.with_variable("LD_PRELOAD", &library);
        node.with_variable("FAKETIME", offset);
        node.with_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
    cluster.nodes.iter_mut().for_each(|node| node.start());
    join_all(cluster.nodes.iter().map(|node| node.until_ready())).await;
    true
}

/// Requests `path` at each running node in turn.
async fn everywhere(cluster: &Cluster, path: &str) -> Vec<Answer> {
    let mut answers = Vec::new();
    for node in cluster.running() {
        answers.push(get(node.http, path).await.unwrap());
    }
    answers
}

async fn assert_status(cluster: &Cluster, path: &str, status: u16) {
    for answer in everywhere(cluster, path).await {
        assert_eq!(answer.status, status, "{path}: {answer:?}");
    }
}

async fn assert_text(cluster: &Cluster, path: &str, text: &str) {
    for answer in everywhere(cluster, path).await {
        assert_eq!(answer.text(), text, "{path}: {answer:?}");
    }
}

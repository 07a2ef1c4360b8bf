//! Generates `docs/metrics.md` from the metrics that a real node exports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::Arc,
};

use super::{
    Metrics, as_plain_text,
    node::{Snapshot, labels_of},
};
use crate::{
    ClusterKey, Credentials, Node,
    config::NodeConfig,
    gateway::client_limits::Caller,
    key::NodeName,
    providers::{Git, GitConfig},
};

const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from the source: DATAD_UPDATE_DOCS=1 cargo test --all-features --lib metrics::reference -->

Every node serves these at `GET /-/metrics`, in the Prometheus text format, or as OpenMetrics if `Accept` asks for it.
With `--auth`, the scraper needs the `monitor` right. An application can [export them itself](observing.md#metrics).

- A metric describes the scraped node, unless it is marked as cluster-wide. Counters restart with the process.
- A labeled series may be absent until its first event.
- On request metrics, the `kind` label is `data` for data requests, and `operations` for the admin API.
- The `type` label is an application's actor type. The `actor` label is one of the node's own parts.
- The `datad_git_*` metrics exist only with `--git`.

| metric, with its labels | type | description |
| --- | --- | --- |
";

/// Turns a scrape in the Prometheus text format into the page.
fn render(scrape: &str, snapshot: &Snapshot) -> String {
    let described = |prefix: &str| -> BTreeMap<&str, &str> {
        scrape.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once(' ')).collect()
    };
    let types = described("# TYPE ");
    let mut page = INTRODUCTION.to_owned();
    for (name, help) in described("# HELP ") {
        let samples =
            scrape.lines().filter_map(|line| line.strip_prefix(name)?.trim_start_matches("_sum").strip_prefix('{'));
        let sampled = samples.flat_map(|labels| labels.split(',')).filter_map(|pair| Some(pair.split_once('=')?.0));
        let mut labels: BTreeSet<&str> = sampled.collect();
        labels.extend(labels_of(name.trim_start_matches("datad_").trim_end_matches("_total"), snapshot));
        let labels = Vec::from_iter(labels).join(",");
        let series = if labels.is_empty() { name.to_owned() } else { format!("{name}{{{labels}}}") };
        page += &format!("| `{series}` | {} | {help} |\n", types[name]);
    }
    page
}

#[tokio::test]
async fn the_metrics_reference_is_current() {
    let folder = tempfile::tempdir().unwrap();
    let git = Git::open(GitConfig::new("file:///unused/{key}.git", folder.path().join("git"))).unwrap();
    let config = NodeConfig { listen: "127.0.0.1:0".parse().unwrap(), ..NodeConfig::default() };
    let builder = Node::builder(NodeName::new("n1").unwrap()).config(config).provider(Arc::new(git));
    let node = builder.credentials(Credentials::ClusterKey(ClusterKey::generate())).start().await.unwrap();
    let metrics = Metrics::new(None);
    let client = node.client();
    metrics.count_throttled("requests", &Caller::Others);
    let page = render(
        &as_plain_text(&metrics.render(&client).await),
        &Snapshot { node: client.measured().await, stuck_threads: 0 },
    );
    node.shutdown().await;

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/metrics.md");
    if std::env::var_os("DATAD_UPDATE_DOCS").is_some() {
        fs::write(path, &page).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == page, "{path} is outdated; rerun with DATAD_UPDATE_DOCS=1");
}

//! Metrics, alerts and the dashboard with a real Prometheus.

mod messages;
mod usage;

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use http::Request;
use http_body_util::Empty;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::harness::{Cluster, QUICK, Upstream, eventually, get, port, send};

const OPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops");

pub(super) struct Prometheus {
    process: Child,
    port: u16,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Prometheus {
    /// Scrapes the nodes each second. Its alerts are those of `ops`, without their patience.
    pub(super) fn start(folder: &Path, cluster: &Cluster) -> Self {
        Self::of_ports(folder, &Vec::from_iter(cluster.nodes.iter().map(|node| node.http)))
    }

    pub(super) fn of_ports(folder: &Path, ports: &[u16]) -> Self {
        let rules = fs::read_to_string(format!("{OPS}/alerts.yml")).unwrap();
        let impatient: String =
            rules.lines().filter(|line| !line.contains(" for: ")).flat_map(|line| [line, "\n"]).collect();
        // Rates of the last minutes would take as long to fall again.
        let short = ["[5m]", "[10m]", "[1h]", "[6h]"].iter().fold(impatient, |rules, long| rules.replace(long, "[6s]"));
        fs::write(folder.join("alerts.yml"), short.replace("> 900", "> 2")).unwrap();
        let targets: Vec<String> = ports.iter().map(|port| format!("'127.0.0.1:{port}'")).collect();
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [alerts.yml]\nscrape_configs:\n\
             - {{ job_name: datad, metrics_path: /-/metrics, static_configs: [{{ targets: [{}] }}] }}\n",
            targets.join(", ")
        );
        fs::write(folder.join("prometheus.yml"), config).unwrap();
        let (port, log) = (port(), fs::File::create(folder.join("prometheus.log")).unwrap());
        let mut command = Command::new("prometheus");
        command.current_dir(folder).args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        let process = command.stdout(Stdio::null()).stderr(log).spawn().expect("prometheus is installed");
        Self { process, port }
    }

    /// The series that an expression has now.
    pub(super) async fn query(&self, expression: &str) -> Vec<Value> {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(expression, NON_ALPHANUMERIC));
        let Ok(answer) = get(self.port, &path).await else { return Vec::new() };
        let answer: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        assert_ne!(answer["status"], "error", "{expression}: {answer}");
        answer["data"]["result"].as_array().cloned().unwrap_or_default()
    }

    /// Waits until all nodes are scraped.
    pub(super) async fn until_scraped(&self, nodes: usize) {
        eventually("all nodes are scraped", || async { self.query("up == 1").await.len() == nodes }).await;
    }

    /// Waits until each query of the dashboard that reads these metrics has series with labels, which its fallback lacks.
    #[cfg(feature = "sqlite")]
    pub(super) async fn assert_dashboard_shows(&self, prefixes: &[&str]) {
        for query in dashboard_queries().iter().filter(|query| prefixes.iter().any(|prefix| query.contains(prefix))) {
            let has_labels = |series: &Value| series["metric"].as_object().is_some_and(|labels| !labels.is_empty());
            eventually(query, || async {
                self.query(query).await.iter().filter(|series| has_labels(series)).any(is_number)
            })
            .await;
        }
    }

    async fn fires(&self, alert: &str) -> bool {
        !self.query(&format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}")).await.is_empty()
    }

    pub(super) async fn until_alert(&self, name: &str, fires: bool) {
        eventually(&format!("{name}: {fires}"), || async { self.fires(name).await == fires }).await;
    }
}

/// A quantile is NaN if its histogram lacks the bucket `+Inf`, or has no recent samples.
fn is_number(series: &Value) -> bool {
    series["value"][1].as_str().and_then(|value| value.parse().ok()).is_some_and(f64::is_finite)
}

fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_slice(&fs::read(format!("{OPS}/dashboard.json")).unwrap()).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    queries.map(|query| query.replace("$job", ".*").replace("$__rate_interval", "10s")).collect()
}

#[tokio::test]
async fn every_query_of_the_dashboard_has_an_answer() {
    let upstream = Upstream::start().await;
    upstream.put_file("file", "content", "text/plain");
    let cluster = Cluster::start(2, QUICK, &["--files", &upstream.files_url()]).await;
    let prometheus = Prometheus::start(cluster.folder(), &cluster);
    let queries = dashboard_queries();
    assert!(queries.len() > 10);
    for query in queries {
        eventually(&query, || async {
            get(cluster.nodes[0].http, "/file").await.unwrap();
            prometheus.query(&query).await.iter().any(is_number)
        })
        .await;
    }
}

#[tokio::test]
async fn metrics_and_alerts_pass_the_checks_of_prometheus() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let metrics = get(cluster.nodes[0].http, "/-/metrics").await.unwrap();
    assert!(metrics.header("content-type").starts_with("text/plain; version=0.0.4"));
    let file = cluster.folder().join("metrics");
    fs::write(&file, &metrics.body).unwrap();
    let check = |arguments: &[&str], input: Stdio| {
        let checked = Command::new("promtool").args(arguments).stdin(input).output().expect("promtool is installed");
        let said = String::from_utf8_lossy(&[checked.stdout, checked.stderr].concat()).into_owned();
        assert!(checked.status.success(), "{arguments:?}: {said}");
    };
    check(&["check", "metrics"], fs::File::open(&file).unwrap().into());
    check(&["test", "rules", &format!("{OPS}/alerts_test.yml")], Stdio::null());

    let modern =
        Request::get("/-/metrics").header("accept", "application/openmetrics-text;version=1.0.0,text/plain;q=0.5");
    let modern = send(cluster.nodes[0].http, modern.body(Empty::<bytes::Bytes>::new()).unwrap()).await.unwrap();
    assert!(
        modern.header("content-type").starts_with("application/openmetrics-text") && modern.text().ends_with("# EOF\n")
    );
}

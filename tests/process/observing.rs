//! Operators find the faults of the running ticket shop: with `doctor`, the page in a real browser, and a real Prometheus.

use std::{path::PathBuf, process::Stdio};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use super::{
    harness::{Browser, DEADLINE, command, eventually, get, send},
    monitoring::Prometheus,
};

/// The example `tickets_live`.
struct Shop {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    ports: Vec<u16>,
    folder: tempfile::TempDir,
}

impl Shop {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = PathBuf::from(env!("CARGO_BIN_EXE_datad-gossip")).with_file_name("examples/tickets_live");
        let mut shop = Command::new(program);
        shop.arg(folder.path()).arg("0").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = shop.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut shop = Self { child, output, ports: Vec::new(), folder };
        for _ in 0..3 {
            let line = shop.line_with("http://127.0.0.1:").await;
            shop.ports.push(line.rsplit(':').next().unwrap().trim_end_matches("/-/").parse().unwrap());
        }
        shop
    }

    async fn line_with(&mut self, text: &str) -> String {
        loop {
            let line = timeout(DEADLINE, self.output.next_line()).await.expect(text).unwrap().expect("the shop runs");
            if line.contains(text) {
                return line;
            }
        }
    }

    async fn cause(&mut self, fault: &str) {
        self.child.stdin.as_mut().unwrap().write_all(format!("{fault}\n").as_bytes()).await.unwrap();
        self.line_with(&format!("done: {fault}")).await;
    }

    fn token(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("admin.token")).unwrap().trim().to_owned()
    }

    /// Runs a command with the admin token, and returns all that it prints.
    async fn admin(&self, arguments: &[&str]) -> String {
        let token = self.folder.path().join("admin.token");
        self.anyone(&[arguments, &["--admin-token-file", token.to_str().unwrap()]].concat()).await
    }

    async fn anyone(&self, arguments: &[&str]) -> String {
        let mut program = Command::new(command());
        program.args(arguments).args(["--at", &format!("127.0.0.1:{}", self.ports[0])]).kill_on_drop(true);
        let output = timeout(DEADLINE, program.output()).await.unwrap().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

fn assert_lacks(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(!text.contains(part), "{part} is in {text}");
    }
}

/// What the admin sees of the faults.
const CAUSES: [&str; 7] = [
    "the handler of shop-card 11 has been blocked for",
    "node-2 cannot use the store of the actor types shop-account, shop-card, shop-seat: connection refused",
    "to shop-card 13 has failed",
    "the payment API returns 400",
    "shop-card 12 is overloaded",
    "the catalog returns 503",
    "the state of shop-visits \"event/0\" was lost",
];
const PRIVATE: [&str; 6] = ["card 11", "card 12", "card 13", "invalid card", "catalog returns", "event/0"];
const ALERTS: [&str; 6] = [
    "DatadStoreFailing",
    "DatadLoaderFails",
    "DatadHandlerBlocked",
    "DatadMessageStuck",
    "DatadMessagesLate",
    "DatadActorOverloaded",
];

#[tokio::test]
async fn the_tools_show_the_cause_of_each_fault_and_its_ids_only_to_the_admin() {
    let mut shop = Shop::start().await;
    let prometheus = Prometheus::of_ports(shop.folder.path(), &shop.ports);
    let status = shop.anyone(&["status"]).await;
    assert_has(
        &status,
        &["HIT RATIO", "events", "LONGEST QUEUES", "shop-visits", "OLDEST DUE", "shop-account", "  node-2"],
    );
    assert_lacks(&status, &["keys", "LAST HOUR"]);
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/-/", shop.ports[1])).await;
    let page =
        browser.until_shown(&["class=\"no-keys\"", "<b>events</b>", "<b>shop-card</b>", "● ok", "by-node"]).await;
    assert_has(&page, &[">members</text>"]);

    prometheus.until_scraped(3).await;
    for fault in ["database", "hang", "poison", "overload", "catalog", "crash"] {
        shop.cause(fault).await;
    }
    prometheus.until_alert("DatadActorStateLost", true).await;
    eventually("doctor names each cause", async || {
        let report = shop.admin(&["doctor"]).await;
        CAUSES.iter().all(|cause| report.contains(cause))
    })
    .await;

    let page = browser.until_shown(&["has been blocked for", "is overloaded", "● failing", "has failed"]).await;
    assert_lacks(&page, &PRIVATE);
    assert_has(&shop.anyone(&["doctor"]).await, &["an actor of the type shop-card", "the admin token shows more"]);
    for path in ["/-/status?check=true", "/-/app", "/-/metrics"] {
        let text = get(shop.ports[0], path).await.unwrap().text();
        assert_lacks(&text, &PRIVATE);
        assert_lacks(&text, &["\"id\":\""]);
    }
    browser.run("token.value = 'wrong'; login.requestSubmit()").await;
    browser.until_shown(&["class=\"bad\">That is not the admin token."]).await;
    browser.run(&format!("token.value = '{}'; login.requestSubmit()", shop.token())).await;
    let page = browser.until_shown(&CAUSES).await;
    assert_has(&page, &["&lt;b&gt;invalid card&lt;/b&gt;", " (id 12)"]);
    assert_lacks(&page, &["<b>invalid card"]);

    for alert in ALERTS {
        prometheus.until_alert(alert, true).await;
    }
    prometheus.assert_dashboard_shows(&["datad_actor_", "datad_typed_cache_"]).await;
    inspect_and_discard(&shop).await;
    shop.cause("repair").await;
    for alert in ALERTS.into_iter().chain(["DatadActorStateLost"]) {
        prometheus.until_alert(alert, false).await;
    }
    let is_credited = async || shop.admin(&["actors", "shop-account", "11"]).await.contains("\"balance\": 10");
    eventually("the charge that has hung is credited", is_credited).await;
    assert!(shop.admin(&["actors", "shop-account"]).await.lines().any(|id| id == "11"));
    eventually("only the lost state remains", async || shop.admin(&["doctor"]).await.contains("1 problem found")).await;
}

async fn inspect_and_discard(shop: &Shop) {
    assert_has(&shop.admin(&["actors", "shop-card", "11"]).await, &["running for", "shop-account 11"]);
    assert_has(&shop.admin(&["actors", "shop-account", "-5"]).await, &["never saved"]);
    assert_has(
        &shop.admin(&["actors", "cart"]).await,
        &["No such actor type", "shop-account, shop-card, shop-seat, shop-visits"],
    );
    assert_has(&shop.admin(&["actors", "shop-visits", "--pending"]).await, &["not durable"]);
    assert!(shop.admin(&["actors", "shop-card", "--pending", "--json"]).await.lines().count() > 200);

    let pending: Value =
        serde_json::from_str(&shop.admin(&["actors", "shop-card", "13", "--pending", "--json"]).await).unwrap();
    assert_eq!(pending["request"], serde_json::json!({"charge": {"amount": 10}}));
    let message = pending["message"].as_str().unwrap();
    for arguments in [
        &["shop-card"][..],
        &["shop-card", "13"],
        &["shop-card", "--pending"],
        &["shop-card", "13", "--discard", message],
    ] {
        assert_has(&shop.anyone(&[&["actors"], arguments].concat()).await, &["requires a token"]);
    }
    let bad_cursor =
        Request::get("/-/actors/shop-card?after=x").header("authorization", format!("Bearer {}", shop.token()));
    assert_eq!(send(shop.ports[0], bad_cursor.body(Empty::<Bytes>::new()).unwrap()).await.unwrap().status, 400);

    assert_has(&shop.admin(&["actors", "shop-card", "13", "--discard", message]).await, &["discarded"]);
    assert_has(&shop.admin(&["actors", "shop-card", "13", "--discard", message]).await, &["No such message"]);
    assert_has(&shop.admin(&["actors", "shop-card", "13"]).await, &["no pending messages"]);
    assert_has(&shop.anyone(&["actors", "shop-card", "13", "--discard-all"]).await, &["requires a token"]);
    assert_has(&shop.admin(&["actors", "shop-card", "13", "--discard-all"]).await, &["discarded: 0"]);
}

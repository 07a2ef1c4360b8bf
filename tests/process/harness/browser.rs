//! A real browser, driven over its own protocol (Chrome DevTools), so that a test can wait for what it shows.

use std::{path::Path, process::Stdio};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::unix::pipe,
    process::{Child, Command},
};

use super::{DEADLINE, STEP};

/// A browser with one page. It ends when this is dropped.
pub(crate) struct Browser {
    to: pipe::Sender,
    from: BufReader<pipe::Receiver>,
    asked: u64,
    session: Option<String>,
    _child: Child,
    _folder: tempfile::TempDir,
}

impl Browser {
    /// Opens `url`.
    pub(crate) async fn open(url: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let fifo = |name: &str| {
            let path = folder.path().join(name);
            assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
            path
        };
        let (requests, answers) = (fifo("requests"), fifo("answers"));
        // Both ends, so that neither waits for the browser to open its own.
        let open = |path: &Path| {
            let mut both = pipe::OpenOptions::new();
            both.read_write(true);
            (both.open_sender(path).unwrap(), both.open_receiver(path).unwrap())
        };
        let ((to, _), (_, from)) = (open(&requests), open(&answers));
        let mut browser = Command::new("sh");
        browser.args(["-c", "exec 3<\"$0\" 4>\"$1\"; shift; exec chromium \"$@\""]).arg(&requests).arg(&answers).args(
            [
                "--headless=new",
                "--no-sandbox",
                "--disable-gpu",
                "--disable-dev-shm-usage",
                "--no-proxy-server",
                "--remote-debugging-pipe",
            ],
        );
        browser.arg(format!("--user-data-dir={}", folder.path().join("profile").display()));
        browser.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        let child = browser.spawn().unwrap();
        let from = BufReader::new(from);
        let mut browser = Self { to, from, asked: 0, session: None, _child: child, _folder: folder };
        let target = browser.ask("Target.createTarget", json!({ "url": url })).await;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = browser.ask("Target.attachToTarget", attach).await;
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        browser
    }

    /// Opens another page in the place of the present one.
    pub(crate) async fn go(&mut self, url: &str) {
        self.ask("Page.navigate", json!({ "url": url })).await;
    }

    /// Waits until the page contains all of these, and returns it as it is then.
    pub(crate) async fn until_shown(&mut self, expected: &[&str]) -> String {
        let mut page = String::new();
        let shown = async {
            while page.is_empty() || expected.iter().any(|text| !page.contains(text)) {
                tokio::time::sleep(STEP).await;
                page = self.page().await;
            }
        };
        let waited = tokio::time::timeout(DEADLINE, shown).await;
        let missing: Vec<_> = expected.iter().filter(|text| !page.contains(**text)).collect();
        assert!(waited.is_ok(), "not within {DEADLINE:?}: {missing:?} in {page}");
        page
    }

    /// Runs a script in the page.
    pub(crate) async fn run(&mut self, script: &str) {
        self.ask("Runtime.evaluate", json!({ "expression": script })).await;
    }

    /// Waits until an expression is true in the page.
    pub(crate) async fn until(&mut self, condition: &str) {
        let question = json!({ "expression": format!("Boolean({condition})") });
        let holds = async {
            while self.ask("Runtime.evaluate", question.clone()).await["result"]["value"] != true {
                tokio::time::sleep(STEP).await;
            }
        };
        if tokio::time::timeout(DEADLINE, holds).await.is_err() {
            panic!("not within {DEADLINE:?}: {condition} in {}", self.text().await);
        }
    }

    /// Waits until the element with this id is displayed, and has this text.
    pub(crate) async fn until_text(&mut self, id: &str, text: &str) {
        self.until(&format!(
            "(it => it.checkVisibility() && it.innerText.includes({text:?}))(document.getElementById({id:?}))"
        ))
        .await;
    }

    /// Waits until the element of this selector is within the window, and not covered.
    pub(crate) async fn until_in_view(&mut self, selector: &str) {
        let hits = "it => { const { x, y, height } = it.getBoundingClientRect(); \
            return it.contains(document.elementFromPoint(x + 2, y + height / 2)); }";
        self.until(&format!("({hits})(document.querySelector({selector:?}))")).await;
    }

    /// Returns the text that the page displays.
    pub(crate) async fn text(&mut self) -> String {
        let answer = self.ask("Runtime.evaluate", json!({ "expression": "document.body.innerText" })).await;
        answer["result"]["value"].as_str().unwrap_or_default().to_owned()
    }

    /// Reloads the page, and waits until the former one has gone.
    pub(crate) async fn reload(&mut self) {
        self.run("window.isFormer = true; location.reload()").await;
        self.until("!window.isFormer").await;
    }

    pub(crate) async fn prefer_dark(&mut self) {
        let features = [json!({ "name": "prefers-color-scheme", "value": "dark" })];
        self.ask("Emulation.setEmulatedMedia", json!({ "features": features })).await;
    }

    /// What its scripts have made of the page by now. This runs no script itself.
    async fn page(&mut self) -> String {
        let document = self.ask("DOM.getDocument", json!({ "depth": 0 })).await;
        let root = json!({ "nodeId": document["root"]["nodeId"] });
        self.ask("DOM.getOuterHTML", root).await["outerHTML"].as_str().unwrap_or_default().to_owned()
    }

    async fn ask(&mut self, method: &str, parameters: Value) -> Value {
        self.asked += 1;
        let mut question = json!({ "id": self.asked, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            question["sessionId"] = session.as_str().into();
        }
        self.to.write_all(format!("{question}\0").as_bytes()).await.unwrap();
        let answered = async {
            loop {
                let mut message = Vec::new();
                self.from.read_until(0, &mut message).await.unwrap();
                let message: Value = serde_json::from_slice(message.strip_suffix(&[0]).unwrap_or(&message)).unwrap();
                if message["id"] == self.asked {
                    // A page that is being replaced has no answer.
                    return message["result"].clone();
                }
            }
        };
        tokio::time::timeout(DEADLINE, answered).await.unwrap_or_else(|_| panic!("no answer to {method}"))
    }
}

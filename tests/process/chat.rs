//! The chat example in a real browser, as processes on one SQLite file.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use datad_gossip::ClusterKey;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::harness::{Browser, DEADLINE, Nginx};

struct Chat {
    file: PathBuf,
    key: String,
    /// The HTTP address and the node's address of each process.
    addresses: Vec<(String, String)>,
    children: Vec<Child>,
}

impl Chat {
    async fn start(folder: &Path, processes: usize) -> Self {
        let key = ClusterKey::generate().to_text();
        let mut chat = Self { file: folder.join("chat.db"), key, addresses: Vec::new(), children: Vec::new() };
        for number in 0..processes {
            let (child, addresses) = chat.spawn(number, "127.0.0.1:0", "127.0.0.1:0").await;
            chat.children.push(child);
            chat.addresses.push(addresses);
        }
        chat
    }

    async fn spawn(&self, number: usize, http: &str, listen: &str) -> (Child, (String, String)) {
        let program = Path::new(env!("CARGO_BIN_EXE_datad-gossip")).with_file_name("examples/chat");
        let mut command = Command::new(program);
        command.arg(&self.file).arg(http).stdout(Stdio::piped()).kill_on_drop(true);
        command
            .env("DATAD_NAME", format!("chat-{number}"))
            .env("DATAD_CLUSTER_KEY", &self.key)
            .env("DATAD_LISTEN", listen);
        if !self.addresses.is_empty() {
            command.env("DATAD_SEED", Vec::from_iter(self.addresses.iter().map(|(_, node)| node.as_str())).join(","));
        }
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = timeout(DEADLINE, output.next_line()).await.unwrap().unwrap().unwrap();
        let (http, node) = line.trim_start_matches("open http://").split_once("/ (the node is at ").unwrap();
        (child, (http.to_owned(), node.trim_end_matches(')').to_owned()))
    }

    fn signal(&self, number: usize, signal: Signal) {
        kill_process(Pid::from_raw(self.children[number].id().unwrap().try_into().unwrap()).unwrap(), signal).unwrap();
    }

    async fn stop(&mut self, number: usize, signal: Signal) {
        self.signal(number, signal);
        let status = timeout(DEADLINE, self.children[number].wait()).await.expect("its streams end").unwrap();
        assert_eq!(status.success(), signal == Signal::TERM);
    }

    async fn restart(&mut self, number: usize) {
        let (http, node) = &self.addresses[number];
        self.children[number] = self.spawn(number, http, node).await.0;
    }

    async fn open(&self, number: usize, name: &str) -> Browser {
        let mut tab = Browser::open(&format!("http://{}/?name={name}", self.addresses[number].0)).await;
        tab.until_shown(&[">live<"]).await;
        tab
    }
}

async fn say(tab: &mut Browser, text: &str) {
    tab.run(&format!("document.getElementById('text').value = {text:?}; document.querySelector('button').click()"))
        .await;
}

#[tokio::test]
async fn two_tabs_keep_up_through_a_rolling_restart_and_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let mut chat = Chat::start(folder.path(), 3).await;
    let (mut ann, mut bob) = tokio::join!(chat.open(0, "ann"), chat.open(1, "bob"));
    say(&mut ann, "/tell carl the secret").await;
    say(&mut ann, "<i>hello</i>").await;
    let page = bob.until_shown(&["&lt;i&gt;hello&lt;/i&gt;"]).await;
    assert!(!page.contains("the secret") && !page.contains("<i>hello"), "{page}");
    ann.until_shown(&["the secret"]).await;

    for (number, signal) in [(0, Signal::TERM), (1, Signal::TERM), (2, Signal::TERM), (1, Signal::KILL)] {
        let round = format!("round-{number}-{}", signal.as_raw());
        say(&mut bob, &format!("@bot {round} four three two one")).await;
        ann.until_shown(&[&format!("@bot {round}")]).await;
        chat.stop(number, signal).await;
        say(&mut ann, &format!("during {round}")).await;
        chat.restart(number).await;
        let expected = [format!("Backwards: one two three four {round}"), format!("during {round}")];
        for tab in [&mut ann, &mut bob] {
            tab.until_text("lines", &expected[1]).await;
            tab.until("!sessionStorage.unsent.includes('key')").await;
            let page = tab.until_shown(&[&expected[0]]).await;
            assert!(expected.iter().all(|text| page.matches(text).count() == 1), "{page}");
        }
    }
}

#[tokio::test]
async fn behind_nginx_a_guest_loses_no_line_and_leaks_no_secret() {
    let folder = tempfile::tempdir().unwrap();
    let mut chat = Chat::start(folder.path(), 1).await;
    let nginx = Nginx::before(&chat.addresses[0].0).await;
    let mut guest = Browser::open(&format!("http://127.0.0.1:{}/", nginx.port)).await;
    guest.until_text("status", "live").await;
    for text in ["/Tell bob secret-1", " /tell\tbob  secret-2", "/tel bob secret-3", "/tell secret-4"] {
        say(&mut guest, text).await;
    }
    guest.until_text("refusal", "“/tell secret-4”. The only command is").await;
    guest.until_text("lines", "to bob: secret-2").await;

    guest.run("getSelection().selectAllChildren(lines.firstChild)").await;
    guest.run("fetch('posts', { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ key: 'k', name: 'ann', text: 'hello' }) })").await;
    guest.until_text("lines", "hello").await;
    guest.until("getSelection().toString().endsWith('secret-1')").await;

    chat.signal(0, Signal::STOP);
    guest.until_text("status", "reconnecting").await;
    chat.stop(0, Signal::KILL).await;
    say(&mut guest, "while it is down").await;
    guest.until_text("unsent", "not sent yet: while it is down").await;
    guest.reload().await;
    guest.until_shown(&["502 Bad Gateway"]).await;
    chat.restart(0).await;
    guest.reload().await;
    guest.until("lines.innerText.includes('while it is down') && !document.getElementById('unsent').innerText").await;
    let text = guest.text().await;
    assert!(text.matches("while it is down").count() == 1 && text.contains("secret-1"), "{text}");

    guest.run("asked = 0; plain = fetch; fetch = (...given) => (asked++, plain(...given))").await;
    for obstacle in ["login", "limit"] {
        guest.run(&format!("document.cookie = 'nginx={obstacle}'; asked = 0")).await;
        say(&mut guest, &format!("behind a {obstacle}")).await;
        guest.until("asked > 1").await;
        guest.run("document.cookie = 'nginx=open'").await;
        guest.until_text("lines", &format!("behind a {obstacle}")).await;
    }

    for number in 0..101 {
        say(&mut guest, &format!("/tell dan private {number}")).await;
    }
    guest.until_text("lines", "private 100").await;
    guest.until("lines.innerText.includes('hello') && !lines.innerText.includes('private 0')").await;
    for number in 0..40 {
        say(&mut guest, &format!("line {number}")).await;
    }
    guest.until_text("lines", "line 39").await;
    guest.go(&format!("http://127.0.0.1:{}/?name=carl", nginx.port)).await;
    guest.until_text("name", "carl").await;
    guest.until_text("lines", "line 39").await;
    let text = guest.text().await;
    assert!(!text.contains("secret-") && !text.contains("private 100"), "{text}");
    guest.until_in_view("#lines > :last-child").await;
    guest.until_in_view("#text").await;
    guest.prefer_dark().await;
    guest.until("getComputedStyle(document.documentElement).color == 'rgb(255, 255, 255)'").await;
}

//! The chat example in a real browser, as three processes on one SQLite file.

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

use super::harness::{Browser, DEADLINE};

struct Chat {
    file: PathBuf,
    key: String,
    /// The HTTP address and the node's address of each process.
    addresses: Vec<(String, String)>,
    children: Vec<Child>,
}

impl Chat {
    async fn start(folder: &Path) -> Self {
        let key = ClusterKey::generate().to_text();
        let mut chat = Self { file: folder.join("chat.db"), key, addresses: Vec::new(), children: Vec::new() };
        for number in 0..3 {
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

    async fn stop(&mut self, number: usize, signal: Signal) {
        let child = &mut self.children[number];
        kill_process(Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(), signal).unwrap();
        let status = timeout(DEADLINE, child.wait()).await.expect("its streams end").unwrap();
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
    let mut chat = Chat::start(folder.path()).await;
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
            let page = tab.until_shown(&[&expected[0], &expected[1]]).await;
            assert!(expected.iter().all(|text| page.matches(text).count() == 1), "{page}");
        }
    }
}

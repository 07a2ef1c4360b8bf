//! A timer that ends its process, which a supervisor keeps restarting.

use std::{process::Stdio, time::Duration};

use datad_gossip::{
    Durable, Node,
    durable_actors::{Context, SqliteStore},
};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::process::Command;

use crate::common::{DEADLINE, eventually};

const KILLED: i32 = 9;

/// Ends the process in its timer's handler, or when it is decoded after a restart.
#[derive(Default, Serialize, Deserialize)]
struct Report(#[serde(deserialize_with = "decode")] u8);

#[derive(Serialize, Deserialize)]
enum Request {
    Schedule,
    Render,
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    if std::env::var_os("TEST_DIES_IN_LOAD").is_some() {
        std::process::exit(KILLED);
    }
    u8::deserialize(deserializer)
}

impl Durable for Report {
    const NAME: &str = "report";
    type Id = ();
    type Request = Request;
    type Reply = ();

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<()> {
        let Request::Schedule = request else { std::process::exit(KILLED) };
        self.0 = 1;
        Ok(context.set_timer::<Self>("render", Duration::ZERO, Request::Render)?)
    }
}

/// Succeeds once `doctor` names the timer.
#[tokio::test]
#[ignore = "the other test runs it as a child process"]
async fn node() {
    let Some(file) = std::env::var_os("TEST_FILE") else { return };
    let store = SqliteStore::open(file).await.unwrap();
    let node = Node::from_env().unwrap().durable::<Report>(store).start().await.unwrap();
    let client = node.client();
    let report = client.durable::<Report>(&());
    if report.pending(None).await.unwrap().items.is_empty() {
        report.ask(Request::Schedule).await.unwrap();
    }
    let is_named = async || client.check().await.iter().any(|finding| finding.kind == "message_crashing");
    eventually("the timer is named", is_named).await;
}

#[tokio::test]
async fn a_node_stays_up_after_two_crashes_in_a_handler_or_in_its_load() {
    for variable in ["TEST_DIES_IN_HANDLER", "TEST_DIES_IN_LOAD"] {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "processes::crashes::node"]).stdout(Stdio::null()).kill_on_drop(true);
        command.env("TEST_FILE", folder.path().join("actors.db"));
        for expected in [KILLED, KILLED, 0] {
            let status = tokio::time::timeout(DEADLINE, command.status()).await.unwrap().unwrap();
            assert_eq!(status.code(), Some(expected), "{variable}");
            command.env(variable, "yes");
        }
    }
}

//! Durable actors of three processes on PostgreSQL.

use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use datad_gossip::{
    ClusterKey, Durable, DurableError, Node,
    durable_actors::{
        Context, PostgresStore, PreparedMessage, SummarySetup, SummaryStore,
        deadpool_postgres::tokio_postgres::{self, NoTls},
    },
    testing::store_suite,
};
use rustix::process::Signal;
use tokio::sync::Mutex;

use super::{Process, Site, account_node, message_node, restart_under_load};
use crate::{
    common::eventually,
    counter::patient,
    durable::{Ledger, Request},
    postgres::Postgres,
};

const ACCOUNTS: u64 = 12;

/// Deposits until it is killed, and appends each deposit to the file for its result.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "another test runs it as a child process"]
async fn node() {
    let Some(folder) = std::env::var_os("TEST_FOLDER").map(PathBuf::from) else { return };
    let store = PostgresStore::connect(&fs::read_to_string(folder.join("url")).unwrap()).await.unwrap();
    let builder = Node::from_env().unwrap().configure(|config| config.profile = patient().profile);
    let node = builder.durable::<Ledger>(store).start().await.unwrap();
    for account in 0..ACCOUNTS {
        let ledger = node.client().durable::<Ledger>(&account);
        let folder = folder.clone();
        tokio::spawn(async move {
            loop {
                let id = rand::random();
                let result = match ledger.ask(Request::Add(id)).await {
                    Ok(_) => "acknowledged",
                    Err(DurableError::Unknown(_)) => "unknown",
                    Err(_) => "refused",
                };
                let mut file = fs::File::options().create(true).append(true).open(folder.join(result)).unwrap();
                file.write_all(format!("{id}\n").as_bytes()).unwrap();
                tokio::time::sleep(Duration::from_millis(id % 400)).await;
            }
        });
    }
    report_members(&node).await;
}

#[test]
#[ignore = "the upgrade test runs it as a child process"]
fn upgraded_node() {
    if std::env::var_os("TEST_FOLDER").is_some() {
        account_node::main();
    }
}

#[test]
#[ignore = "the upgrade test runs it as a child process"]
fn upgraded_message_node() {
    if std::env::var_os("TEST_FOLDER").is_some() {
        message_node::main();
    }
}

/// Answers the commands of the parent process.
pub(super) async fn report_members(node: &Node) {
    println!("reply {}", node.address());
    for line in std::io::stdin().lines() {
        let count: usize = line.unwrap().trim_start_matches("members ").parse().unwrap();
        node.client().view_when(|view| view.alive().count() == count).await;
        println!("reply {count}");
    }
}

fn deposits(folder: &Path, result: &str) -> BTreeSet<u64> {
    fs::read_to_string(folder.join(result)).unwrap_or_default().lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test]
async fn postgres_keeps_the_contract_of_a_store() {
    let server = Postgres::start();
    let url = server.url();
    let stores = futures::future::try_join_all([(); 4].map(|()| PostgresStore::connect(&url))).await.unwrap();
    store_suite(stores[0].clone()).await.unwrap();
}

#[tokio::test]
async fn no_acknowledged_deposit_is_lost_by_a_kill_a_pause_or_a_crash_of_the_database() {
    let server = Postgres::start();
    let site = Site {
        secret: ClusterKey::generate(),
        folder: tempfile::tempdir().unwrap(),
        program: std::env::current_exe().unwrap(),
        test: "processes::bank::node",
    };
    fs::write(site.folder.path().join("url"), server.url()).unwrap();
    let (site, [mut first, paused, killed]) = site.with_three().await;
    let folder = site.folder.path();
    let mut work_with = async |members| {
        first.ask(&format!("members {members}")).await;
        let before = deposits(folder, "acknowledged").len();
        eventually("deposits go on", || async { deposits(folder, "acknowledged").len() > before + 200 }).await;
    };
    work_with(3).await;
    paused.signal(Signal::STOP);
    work_with(2).await;
    paused.signal(Signal::CONT);
    work_with(3).await;
    server.crash();
    work_with(3).await;
    killed.signal(Signal::KILL);
    work_with(2).await;
    for mut process in [first, paused] {
        process.child.kill().await.unwrap();
    }

    let reader = crate::durable::host::<Ledger>(PostgresStore::connect(&server.url()).await.unwrap()).await;
    let mut stored = BTreeSet::new();
    for account in 0..ACCOUNTS {
        for id in reader.client(0).durable::<Ledger>(&account).ask(Request::Read).await.unwrap() {
            assert!(stored.insert(id), "deposit {id} was applied twice");
        }
    }
    assert!(stored.is_superset(&deposits(folder, "acknowledged")));
    assert!(stored.is_disjoint(&deposits(folder, "refused")));
}

#[tokio::test]
#[ignore = "it needs a program that is built with a release: tests/long upgrade"]
async fn an_upgrade_of_durable_actors_and_its_rollback_fail_no_call_and_lose_no_deposit() {
    let server = Postgres::start();
    let release = PathBuf::from(std::env::var_os("DATAD_RELEASE").unwrap());
    let site = Site {
        secret: ClusterKey::generate(),
        folder: tempfile::tempdir().unwrap(),
        program: release.clone(),
        test: "processes::bank::upgraded_node",
    };
    fs::write(site.folder.path().join("url"), server.url()).unwrap();
    let (mut site, mut nodes) = site.with_three().await;
    for program in [std::env::current_exe().unwrap(), release] {
        site.program = program;
        restart_under_load(&site, &mut nodes, true).await;
    }
}

#[tokio::test]
#[ignore = "it needs a program that is built with a release: tests/long upgrade"]
async fn an_upgrade_of_pending_messages_and_its_rollback_deliver_each_once() {
    let server = Postgres::start();
    let release = PathBuf::from(std::env::var_os("DATAD_RELEASE").unwrap());
    let site = Site {
        secret: ClusterKey::generate(),
        folder: tempfile::tempdir().unwrap(),
        program: release.clone(),
        test: "processes::bank::upgraded_message_node",
    };
    fs::write(site.folder.path().join("url"), server.url()).unwrap();
    let closed = site.folder.path().join("closed");
    let (mut site, mut nodes) = site.with_three().await;
    credit_twice_in_a_transaction(&server.url(), &mut nodes[0]).await;
    for program in [std::env::current_exe().unwrap(), release] {
        site.program = program;
        fs::write(&closed, "").unwrap();
        restart_under_load(&site, &mut nodes, true).await;
        assert_ne!(nodes[0].ask("pending").await, "0");
        fs::remove_file(&closed).unwrap();
        let node = Mutex::new(&mut nodes[0]);
        eventually("nothing is pending", async || node.lock().await.ask("pending").await == "0").await;
        let paid: u64 = nodes[0].ask("sum").await.parse().unwrap();
        assert_eq!(nodes[0].ask("received").await, (3 * paid + 2).to_string());
    }
}

/// The type of `message_node`, as a sender needs it.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Payee;

#[derive(serde::Serialize, serde::Deserialize)]
enum PayeeRequest {
    Credit,
}

impl Durable for Payee {
    const NAME: &str = "account";
    type Id = u64;
    type Request = PayeeRequest;
    type Reply = ();

    async fn handle(&mut self, _: PayeeRequest, _: &Context) -> anyhow::Result<()> {
        anyhow::bail!("no node hosts this version")
    }
}

/// Hosts of the last release deliver messages from transactions, and save into a table that has the columns of summaries.
async fn credit_twice_in_a_transaction(url: &str, node: &mut Process) {
    let store = PostgresStore::connect(url).await.unwrap();
    assert_eq!(node.ask("pending").await, "0");
    assert_eq!(store.prepare_summaries().await.unwrap(), SummarySetup::Complete);
    let (mut client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    let transaction = client.transaction().await.unwrap();
    let message = PreparedMessage::new::<Payee>(&100, PayeeRequest::Credit).unwrap();
    message.send_in_postgres(&transaction).await.unwrap();
    message.due(Duration::from_millis(100)).unwrap().send_in_postgres(&transaction).await.unwrap();
    transaction.commit().await.unwrap();
    let node = Mutex::new(node);
    eventually("both are delivered", async || node.lock().await.ask("received").await == "2").await;
}

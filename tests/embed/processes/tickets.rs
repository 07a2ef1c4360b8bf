//! The ticket shop of the guide, in three processes on PostgreSQL.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use datad_gossip::{
    ClusterKey, Node,
    durable_actors::{MessageId, PostgresStore},
    provider::async_trait,
    testing::Cluster,
};
use rustix::process::Signal;

use super::Site;
use crate::{
    audit,
    common::eventually,
    counter::patient,
    postgres::Postgres,
    shop::{self, PaymentApi, Shop},
};

/// A payment API with a file for each charge.
struct Charges(PathBuf);

#[async_trait]
impl PaymentApi for Charges {
    async fn charge(&self, key: MessageId, _: u64, amount: u64) -> anyhow::Result<bool> {
        fs::write(self.0.join(format!("{key}.{amount}")), "")?;
        anyhow::ensure!(rand::random_bool(0.9), "the reply is lost");
        Ok(true)
    }
}

fn settings(folder: &Path) -> Shop {
    Shop { payments: Box::new(Charges(folder.join("charges"))), hold_time: Duration::from_secs(1) }
}

/// Has customers until it is killed, and appends a byte for each one's success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "another test runs it as a child process"]
async fn node() {
    let Some(folder) = std::env::var_os("TEST_FOLDER").map(PathBuf::from) else { return };
    let store = PostgresStore::connect(&fs::read_to_string(folder.join("url")).unwrap()).await.unwrap();
    let builder = Node::from_env().unwrap().configure(|config| config.profile = patient().profile);
    let node = shop::register(builder, store, settings(&folder)).start().await.unwrap();
    for _ in 0..4 {
        let client = node.client();
        let mut visits = fs::File::options().create(true).append(true).open(folder.join("visits")).unwrap();
        tokio::spawn(async move {
            loop {
                if audit::visit(&client, rand::random()).await.is_ok() {
                    visits.write_all(b".").unwrap();
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
    super::bank::report_members(&node).await;
}

#[tokio::test]
async fn money_and_seats_are_conserved_through_kills_and_a_crash_of_the_database() {
    let server = Postgres::start();
    let site = Site {
        secret: ClusterKey::generate(),
        folder: tempfile::tempdir().unwrap(),
        program: std::env::current_exe().unwrap(),
        test: "processes::tickets::node",
    };
    let folder = site.folder.path().to_owned();
    fs::write(folder.join("url"), server.url()).unwrap();
    fs::create_dir(folder.join("charges")).unwrap();
    let (_site, processes) = site.with_three().await;
    let visits = || fs::metadata(folder.join("visits")).unwrap().len();
    let work = async || {
        let before = visits();
        eventually("customers succeed", || async { visits() > before + 100 }).await;
    };
    work().await;
    server.crash();
    work().await;
    processes[2].signal(Signal::KILL);
    work().await;
    for mut process in processes {
        process.child.kill().await.unwrap();
    }

    let charges = folder.join("charges");
    let store = PostgresStore::connect(&server.url()).await.unwrap();
    let cluster =
        Cluster::with_config(1, patient(), move |_, node| shop::register(node, store.clone(), settings(&folder)))
            .await
            .unwrap();
    let sql = crate::stores::servers::client(&server.url()).await;
    let pending = || crate::stores::servers::count(&sql, "SELECT count(*) FROM datad_messages");
    eventually("nothing is pending", || async { pending().await == 0 }).await;
    let amount = |path: PathBuf| path.extension().unwrap().to_str().unwrap().parse::<u64>().unwrap();
    let charged = fs::read_dir(charges).unwrap().map(|entry| amount(entry.unwrap().path())).sum();
    assert!(charged > 0);
    audit::check(&cluster.client(0), charged).await.unwrap();
}

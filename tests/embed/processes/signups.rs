//! Three processes that send messages in their own transactions, through PgBouncer.

use std::{fs, path::PathBuf, time::Duration};

use datad_gossip::{
    ClusterKey, Node,
    durable_actors::{PostgresStore, PreparedMessage},
};
use rustix::process::Signal;

use super::{Site, bank::report_members};
use crate::{
    common::eventually,
    counter::patient,
    postgres::Postgres,
    stores::{
        application::Plan,
        servers::{PgBouncer, client, count},
    },
};

/// Signs users up until it is killed, and rolls every third one back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "another test runs it as a child process"]
async fn node() {
    let Some(folder) = std::env::var_os("TEST_FOLDER").map(PathBuf::from) else { return };
    let url = fs::read_to_string(folder.join("url")).unwrap();
    let builder = Node::from_env().unwrap().configure(|config| config.profile = patient().profile);
    let node = builder.durable::<Plan>(PostgresStore::connect(&url).await.unwrap()).start().await.unwrap();
    node.ready().await.unwrap();
    let hints = node.client();
    tokio::spawn(async move {
        let mut connection = client(&url).await;
        while !folder.join("closed").exists() {
            let transaction = connection.transaction().await.unwrap();
            let id = count(transaction.client(), "INSERT INTO users DEFAULT VALUES RETURNING id").await;
            let message = PreparedMessage::to::<Plan>(&id.cast_unsigned()).choose("a".to_owned()).unwrap();
            let sent = message.send_in_postgres(&transaction).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
            if id % 3 == 0 {
                transaction.rollback().await.unwrap()
            } else {
                transaction.commit().await.unwrap()
            }
            hints.hint(&sent);
        }
    });
    report_members(&node).await;
}

#[tokio::test]
async fn exactly_the_committed_signups_take_effect_through_kills() {
    let server = Postgres::start();
    let pooler = PgBouncer::with_pool_size(&server, 8).await;
    let database = client(&server.url()).await;
    database.batch_execute("CREATE TABLE users (id bigserial PRIMARY KEY)").await.unwrap();
    let site = Site {
        secret: ClusterKey::generate(),
        folder: tempfile::tempdir().unwrap(),
        program: std::env::current_exe().unwrap(),
        test: "processes::signups::node",
    };
    fs::write(site.folder.path().join("url"), pooler.url("postgres")).unwrap();
    let (site, [_survivor, killed @ ..]) = site.with_three().await;
    for process in killed {
        let before = count(&database, "SELECT count(*) FROM users").await;
        eventually("signups go on", async || count(&database, "SELECT count(*) FROM users").await > before + 40).await;
        process.signal(Signal::KILL);
    }
    fs::write(site.folder.path().join("closed"), "").unwrap();
    eventually("all are delivered", async || count(&database, "SELECT count(*) FROM datad_messages").await == 0).await;
    let wrong = "SELECT count(*) FROM users FULL JOIN datad_summaries AS s ON s.id = to_json(users.id)::text
        WHERE users.id IS NULL OR summary->>'changes' IS DISTINCT FROM '1'";
    eventually("each user has one plan", async || count(&database, wrong).await == 0).await;
}

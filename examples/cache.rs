//! A typed cache on three nodes: one load serves all of them, survives a crash, and is invalidated everywhere.
//!
//! ```sh
//! cargo run --no-default-features --example cache
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use datad_gossip::{Cache, testing::Cluster};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct User {
    name: String,
}

type Database = Arc<Mutex<BTreeMap<u64, String>>>;

async fn load_user(database: Database, id: u64) -> anyhow::Result<Option<User>> {
    println!("  loading user {id}");
    Ok(database.lock().unwrap().get(&id).cloned().map(|name| User { name }))
}

/// Returns the names that the nodes read before and after a change.
pub(crate) async fn rename() -> anyhow::Result<Vec<String>> {
    let database = Database::new(Mutex::new([(7, "old name".to_owned())].into()));
    let source = database.clone();
    let users = Cache::<u64, User>::builder("users")
        .ttl(Duration::from_secs(60))
        .loader(move |id, _context| load_user(source.clone(), id));

    // A deployed process has one node: `Node::from_env()?.cache(&users).start().await?`.
    let registered = users.clone();
    let mut cluster = Cluster::start(3, move |_, node| node.cache(&registered)).await?;
    let mut names = Vec::new();
    names.extend(users.get(&7).await?.map(|user| user.name.clone()));

    cluster.kill(0).await;
    names.extend(users.get(&7).await?.map(|user| user.name.clone()));

    let write = async move { database.lock().unwrap().insert(7, "new name".to_owned()) };
    users.invalidate_after(&[7], write).await?.invalidation?;
    for client in cluster.clients() {
        names.extend(users.at(&client).get(&7).await?.map(|user| user.name.clone()));
    }
    Ok(names)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    println!("{:?}", rename().await?);
    Ok(())
}

//! Messages to keys: handled where the data is, by one holder or all, whatever fails.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use datad_gossip::{
    MessageError, NodeBuilder,
    admin::HoldingState,
    config::NodeConfig,
    key::Key,
    provider::{BoxError, Handlers, Message, empty},
    providers::Memory,
};
use futures::{StreamExt, TryStreamExt, stream};
use http::{Request, StatusCode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tower::ServiceExt;

use crate::common::{Cluster, DEADLINE, Member, cut::WallClock, eventually, fetch, key, name, quick};

/// How often a word is in a text.
#[derive(Serialize, Deserialize)]
struct Count {
    word: String,
}

impl Message for Count {
    type Reply = usize;
    const NAME: &'static str = "count";
    const REPEATABLE: bool = true;
}

fn count(word: &str) -> Count {
    Count { word: word.to_owned() }
}

/// All words of a text, one after the other.
#[derive(Serialize, Deserialize)]
struct Words;

impl Message for Words {
    type Reply = String;
    const NAME: &'static str = "words";
}

fn text_of(memory: &Memory, key: &Key) -> Result<String, BoxError> {
    Ok(String::from_utf8(memory.bytes(key).ok_or("it is gone")?.to_vec())?)
}

fn handlers(memory: &Memory) -> Handlers {
    let (texts, more) = (memory.clone(), memory.clone());
    let count = move |key, Count { word }| {
        let text = text_of(&texts, &key);
        async move { Ok(text?.split_whitespace().filter(|other| *other == word).count()) }
    };
    Handlers::new().on(count).on_stream(move |key, Words| {
        let text = text_of(&more, &key).unwrap_or_default();
        stream::iter(text.split_whitespace().map(|word| Ok(word.to_owned())).collect::<Vec<_>>())
    })
}

/// Adds a node with these handlers for its data.
async fn add(
    cluster: &mut Cluster,
    text: &str,
    handlers: impl FnOnce(&Memory) -> Handlers,
    change: impl FnOnce(NodeBuilder) -> NodeBuilder,
) {
    let memory = cluster.upstream.memory();
    let builder = cluster.builder(text).provider(Arc::new(memory.clone())).handlers(handlers(&memory));
    let node = change(builder).start().await.unwrap();
    cluster.members.insert(text.to_owned(), Member { node, memory, clock: WallClock::default() });
}

async fn three(handlers: impl Fn(&str, &Memory) -> Handlers) -> Cluster {
    three_with(quick(), handlers).await
}

async fn three_with(config: NodeConfig, handlers: impl Fn(&str, &Memory) -> Handlers) -> Cluster {
    let mut cluster = Cluster::with_config(0, config).await;
    for text in ["n1", "n2", "n3"] {
        add(&mut cluster, text, |memory| handlers(text, memory), |builder| builder).await;
    }
    cluster.until_whole().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_answered_where_the_data_is() {
    let cluster = three(|_, memory| handlers(memory)).await;
    cluster.upstream.put("text/a", "one two one");
    cluster.upstream.put("text/b", "one");
    cluster.upstream.put("other", "one");
    let calls = cluster.members.values().map(|member| {
        let client = member.node.client();
        async move { client.call(&key("text/a"), count("one")).await.unwrap() }
    });
    assert_eq!(futures::future::join_all(calls).await, [2, 2, 2]);
    assert_eq!(cluster.upstream.asks(), 1, "one fetch for all nodes");
    let client = cluster.client("n2");
    let words = client.call_stream(&key("text/a"), Words).await.unwrap();
    assert_eq!(words.try_collect::<Vec<_>>().await.unwrap(), ["one", "two", "one"]);
    assert_eq!(client.call(&key("text/b"), count("one")).await.unwrap(), 1);
    assert_eq!(client.call(&key("other"), count("one")).await.unwrap(), 1);

    cluster.until_replicated("text/a", 2).await;
    let all = client.call_all(&key("text/a"), count("two")).await.unwrap();
    let all: Vec<_> = all.into_iter().map(|(node, reply)| (node, reply.unwrap())).collect();
    let holders = client.locate(&key("text/a")).holders.into_iter().map(|holding| (holding.node, 1));
    assert_eq!(all, holders.collect::<Vec<_>>());
    assert!(client.call_all(&key("cold"), count("two")).await.unwrap().is_empty());

    eventually("this node knows all keys", || async { client.keys("", None, 9).await.len() == 3 }).await;
    let walk = async |after| {
        let replies = client.map("text/", after, count("one")).unwrap();
        replies.map(|(key, reply)| (key.to_string(), reply.unwrap())).collect::<Vec<_>>().await
    };
    assert_eq!(walk(None).await, [("text/a".to_owned(), 2), ("text/b".to_owned(), 1)]);
    assert_eq!(walk(Some(key("text/a"))).await, [("text/b".to_owned(), 1)]);
}

/// The first handler never ends; later ones return the name of their node.
#[derive(Serialize, Deserialize)]
struct Hang<const REPEATABLE: bool>;

impl<const REPEATABLE: bool> Message for Hang<REPEATABLE> {
    type Reply = String;
    const NAME: &'static str = "hang";
    const REPEATABLE: bool = REPEATABLE;
}

/// The nodes on which a handler ran, and how many have ended.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<String>>>, Arc<()>);

impl Runs {
    fn nodes(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn handlers<const REPEATABLE: bool>(&self, node: &str) -> Handlers {
        let (runs, node) = (self.clone(), node.to_owned());
        Handlers::new().on(move |_, Hang::<REPEATABLE>| {
            let is_first = {
                let mut nodes = runs.0.lock().unwrap();
                nodes.push(node.clone());
                nodes.len() == 1
            };
            let (node, runs) = (node.clone(), runs.1.clone());
            async move {
                if is_first {
                    std::future::pending::<()>().await;
                }
                drop(runs);
                Ok(node)
            }
        })
    }
}

/// Sends a message from a node without the key, and kills the node that handles it.
async fn killed<const REPEATABLE: bool>() -> (Result<String, MessageError>, Vec<String>) {
    let runs = Runs::default();
    let mut cluster = three(|text, _| runs.handlers::<REPEATABLE>(text)).await;
    cluster.upstream.put("k", "value");
    fetch(&cluster.any(), "k").await.unwrap();
    cluster.until_replicated("k", 2).await;
    let holders = cluster.any().nodes_for_key(&key("k"));
    let outside = cluster.members.keys().find(|text| !holders.contains(&name(text))).unwrap();
    let client = cluster.client(outside);
    let call = tokio::spawn(async move { client.call(&key("k"), Hang::<REPEATABLE>).await });
    eventually("a node handles it", || async { !runs.nodes().is_empty() }).await;
    cluster.kill(&runs.nodes()[0]);
    (tokio::time::timeout(DEADLINE, call).await.unwrap().unwrap(), runs.nodes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_holder_takes_over_from_a_dead_one_if_the_message_may_be_repeated() {
    let (reply, nodes) = killed::<true>().await;
    assert_eq!((reply.unwrap(), nodes.len()), (nodes[1].clone(), 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_must_not_be_repeated_reaches_one_node_and_the_error_names_it() {
    let (reply, nodes) = killed::<false>().await;
    let error = reply.unwrap_err();
    assert!(matches!(error, MessageError::Route(_)) && error.to_string().contains(&nodes[0]), "{error}");
    assert_eq!(nodes.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_goes_away_ends_the_handler() {
    let runs = Runs::default();
    let cluster = three(|text, _| runs.handlers::<false>(text)).await;
    cluster.upstream.put("k", "value");
    let before = Arc::strong_count(&runs.1);
    for client in cluster.members.values().map(|member| member.node.client()) {
        runs.0.lock().unwrap().clear();
        let call = tokio::spawn(async move { client.call(&key("k"), Hang::<false>).await });
        eventually("a node handles it", || async { !runs.nodes().is_empty() }).await;
        call.abort();
        eventually("it has ended", || async { Arc::strong_count(&runs.1) == before }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_get_past_lost_data_and_cut_links() {
    let mut config = quick();
    config.repair_delay = Duration::from_secs(60);
    let mut cluster = three_with(config, |_, memory| handlers(memory)).await;
    add(&mut cluster, "n4", handlers, |builder| builder).await;
    cluster.until_whole().await;
    cluster.upstream.put("k", "one two");
    fetch(&cluster.any(), "k").await.unwrap();
    cluster.until_replicated("k", 2).await;
    let holders = cluster.any().nodes_for_key(&key("k"));
    let asker = cluster.members.keys().find(|text| !holders.contains(&name(text))).unwrap().clone();

    let others: Vec<SocketAddr> = holders.iter().map(|name| cluster.address(name.as_str())).collect();
    cluster.cuts.between(&[cluster.address(&asker)], &others);
    let client = cluster.client(&asker);
    assert_eq!(client.call(&key("k"), count("one")).await.unwrap(), 1, "another member passes it on");
    let words = tokio::time::timeout(DEADLINE, client.call_stream(&key("k"), Words)).await.unwrap().unwrap();
    assert_eq!(words.count().await, 2, "also one that must not be repeated");
    cluster.cuts.heal();

    let observer = cluster.builder("observer").join().await.unwrap();
    assert_eq!(observer.call(&key("k"), count("two")).await.unwrap(), 1);
    // The node notices it only now, and the next holder gets the message.
    assert!(cluster.members[holders[0].as_str()].memory.lose(&key("k")));
    let words = cluster.client(holders[0].as_str()).call_stream(&key("k"), Words).await.unwrap();
    assert_eq!(words.count().await, 2);
}

/// Version 2 of a message, of which there was a version 1.
#[derive(Serialize, Deserialize)]
struct Second<const REPEATABLE: bool>;

impl<const REPEATABLE: bool> Message for Second<REPEATABLE> {
    type Reply = String;
    const NAME: &'static str = "place";
    const VERSION: u16 = 2;
    const REPEATABLE: bool = REPEATABLE;
}

#[derive(Serialize, Deserialize)]
struct First;

impl Message for First {
    type Reply = String;
    const NAME: &'static str = "place";
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_with_a_newer_program_answers_what_the_others_do_not_know() {
    let mut cluster = Cluster::start(0).await;
    let old = |_: &Memory| Handlers::new().on(|_, First| async { Ok("old".to_owned()) });
    let new = |_: &Memory| Handlers::new().on(|_, Second::<false>| async { Ok("new".to_owned()) });
    add(&mut cluster, "old", old, |builder| builder).await;
    add(&mut cluster, "new", new, |builder| builder).await;
    cluster.until_whole().await;
    cluster.upstream.put("k", "value");
    fetch(&cluster.any(), "k").await.unwrap();
    cluster.until_replicated("k", 2).await;
    for text in ["old", "new"] {
        let client = cluster.client(text);
        assert_eq!(client.call(&key("k"), First).await.unwrap(), "old");
        assert_eq!(client.call(&key("k"), Second::<true>).await.unwrap(), "new");
        assert_eq!(client.call(&key("k"), Second::<false>).await.unwrap(), "new");
        let error = client.call(&key("k"), Words).await.unwrap_err();
        let MessageError::Unknown { message, known, .. } = &error else { panic!("{error}") };
        assert_eq!(message, "/words/1");
        assert!(["[/place/1]", "[/place/2]"].contains(&known.as_str()), "{known}");
    }
}

/// Makes its handler misbehave.
#[derive(Serialize, Deserialize)]
enum Odd {
    Panic,
    Fail,
    Long,
    Hang,
}

impl Message for Odd {
    type Reply = String;
    const NAME: &'static str = "odd";
}

/// Another message of that name.
#[derive(Serialize, Deserialize)]
struct Impostor<T>(T);

impl<T: Serialize + DeserializeOwned + Send + 'static> Message for Impostor<T> {
    type Reply = u64;
    const NAME: &'static str = "odd";
}

async fn odd(_: Key, odd: Odd) -> Result<String, BoxError> {
    match odd {
        Odd::Panic => panic!("a handler of this test panics"),
        Odd::Fail => Err(io::Error::other("it is Monday").into()),
        Odd::Long => Ok("x".repeat(5 << 20)),
        Odd::Hang => std::future::pending().await,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_and_messages_that_misbehave_harm_no_data() {
    let mut config = quick();
    config.request_timeout = Duration::from_secs(4);
    let cluster = three_with(config, |_, _| Handlers::new().on(odd)).await;
    cluster.upstream.put("k", "value");
    fetch(&cluster.any(), "k").await.unwrap();
    cluster.until_replicated("k", 2).await;
    for client in cluster.members.values().map(|member| member.node.client()) {
        let failure = async |odd| client.call(&key("k"), odd).await.unwrap_err().to_string();
        assert!(failure(Odd::Panic).await.ends_with(": the handler panicked"));
        assert!(failure(Odd::Fail).await.ends_with(": it is Monday"));
        assert!(failure(Odd::Long).await.contains("the reply has 52428"));
        let error = failure(Odd::Hang).await;
        assert!(error.contains("timed out"), "{error}");
        let error = client.call(&key("k"), Impostor(vec![1, 2])).await.unwrap_err().to_string();
        assert!(error.contains("the message cannot be read: "), "{error}");
        let error = client.call(&key("k"), Impostor("x".repeat(300_000))).await.unwrap_err();
        assert!(matches!(error, MessageError::NotSent(_)), "{error}");
        // A client of the HTTP interface reaches no handler.
        let request = Request::post("/odd/1").body(empty()).unwrap();
        let response = client.transport_for_key(key("k")).oneshot(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    let holders = cluster.any().locate(&key("k")).holders;
    assert_eq!(holders.iter().filter(|holding| holding.state == HoldingState::Ready).count(), 2, "{holders:?}");
    assert_eq!(cluster.any().status().await.damage_found, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_searches_repositories_where_they_are() {
    let origin = tempfile::tempdir().unwrap();
    for (name, text) in [("one", "first line\nsecond line"), ("org/two", "another line"), ("three", "nothing")] {
        let folder = origin.path().join(name);
        crate::provider_suite::git(origin.path(), &["init", "-q", name]);
        std::fs::write(folder.join("file"), text).unwrap();
        crate::provider_suite::git(&folder, &["add", "file"]);
        crate::provider_suite::git(&folder, &["commit", "-q", "-m", name]);
    }
    let template = format!("file://{}/{{key}}", origin.path().display());
    let repositories = ["one", "org/two", "three"].map(str::to_owned);
    let found = crate::grep::search(&template, "line", &repositories).await.unwrap();
    let found: Vec<_> = found.iter().map(|line| line.split_once(" on node-").unwrap()).collect();
    assert_eq!(found.iter().map(|(key, _)| *key).collect::<Vec<_>>(), ["one", "one", "org/two"]);
    assert!(found[1].1.ends_with(": file:second line"), "{found:?}");
}

//! A chat in the browser, which watches its room and passes that on as server-sent events. Open the address in two tabs.
//!
//! ```sh
//! cargo run --no-default-features --features gateway,sqlite --example chat -- target/chat.db
//! ```
//!
//! Behind nginx, a stream needs the header `x-accel-buffering: no`. A browser notices a server that hangs only by missing events, so
//! some are sent regularly. Over HTTP/1.1, its tabs share six connections, so a hidden tab closes its stream. A tab keeps a line in
//! its storage until it is acknowledged.
//!
//! A second argument is the HTTP address. For several processes on the same file, set the `DATAD_*` variables of `docs/deployment.md`.

mod room;

use std::time::Duration;

use anyhow::Context;
use axum::{
    Json, Router,
    extract::{Query, State},
    http::StatusCode,
    response::{
        Html, IntoResponse, Sse,
        sse::{Event, KeepAlive},
    },
    routing::{get, post},
};
use datad_gossip::{CallError, Client, Node, durable_actors::SqliteStore};
use futures::StreamExt;
use serde::Deserialize;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

use self::room::{Bot, Room};

/// The page reconnects if it misses three of these.
const ALIVE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Chat {
    client: Client,
    stopping: CancellationToken,
}

/// A real application would take the name from its login.
#[derive(Deserialize)]
struct User {
    name: String,
}

#[derive(Deserialize)]
struct Post {
    /// The page repeats a post with the same key until it has a response.
    key: String,
    name: String,
    text: String,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let path = arguments.next().filter(|path| !path.starts_with('-')).context("usage: chat FILE.db [HTTP_ADDRESS]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let mut terminate = signal(SignalKind::terminate())?;
    let store = SqliteStore::open(path).await?;
    let node = Node::from_env()?.durable::<Room>(store.clone()).durable::<Bot>(store).start().await?;
    let listener = TcpListener::bind(&address).await.with_context(|| format!("cannot listen on {address}"))?;
    println!("open http://{}/ (the node is at {})", listener.local_addr()?, node.address());

    let stopping = CancellationToken::new();
    let routes = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/events", get(events))
        .route("/posts", post(add_post))
        .with_state(Chat { client: node.client(), stopping: stopping.clone() });
    let stopped = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        // The server waits for its responses, and a stream would end only with the node.
        stopping.cancel();
    };
    axum::serve(listener, routes).with_graceful_shutdown(stopped).await?;
    node.shutdown().await;
    Ok(())
}

async fn events(State(chat): State<Chat>, Query(user): Query<User>) -> impl IntoResponse {
    let events = Room::at(&chat.client, &()).watch().map(move |item| match item {
        Ok(room) => Event::default().json_data(room.lines_for(&user.name)),
        Err(_) => Ok(Event::default().event("stale").data("stale")),
    });
    // The default is a comment, which a page cannot see.
    let alive = KeepAlive::new().interval(ALIVE_INTERVAL).event(Event::default().event("alive").data("alive"));
    let events = Sse::new(events.take_until(chat.stopping.cancelled_owned())).keep_alive(alive);
    // Without this header, nginx holds the events back until its buffer is full.
    ([("x-accel-buffering", "no")], events)
}

async fn add_post(State(chat): State<Chat>, Json(post): Json<Post>) -> Result<StatusCode, (StatusCode, String)> {
    let posted = Room::at(&chat.client, &()).post(post.name, post.text).once(post.key).await;
    posted.map(|()| StatusCode::NO_CONTENT).map_err(|error| match error {
        CallError::Refused(refusal) => (StatusCode::UNPROCESSABLE_ENTITY, refusal.to_string()),
        CallError::NotApplied(_) | CallError::Unknown(_) => (StatusCode::SERVICE_UNAVAILABLE, "try again".to_owned()),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, "The post has failed.".to_owned()),
    })
}

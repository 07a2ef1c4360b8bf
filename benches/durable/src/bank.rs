//! Accounts behind HTTP, for `compare.py`. They have the routes and handlers of `restate.mjs`.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use datad_gossip::{
    Client, Durable, Node,
    durable_actors::{Context, PostgresStore, SqliteStore},
};
use serde::{Deserialize, Serialize};

/// The transfers and timers that this process has begun, less those that it has completed.
static OPEN: AtomicI64 = AtomicI64::new(0);

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[derive(Serialize, Deserialize)]
enum Request {
    Deposit,
    Transfer { to: u64 },
    Remind { seconds: u64 },
    Credit,
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = Request;
    type Reply = i64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<i64> {
        match request {
            Request::Deposit => self.0 += 1,
            Request::Transfer { to } => {
                self.0 -= 1;
                context.send::<Self>(&to, Request::Credit)?;
                OPEN.fetch_add(1, Relaxed);
            }
            Request::Remind { seconds } => {
                context.set_timer::<Self>("remind", Duration::from_secs(seconds), Request::Credit)?;
                OPEN.fetch_add(1, Relaxed);
            }
            Request::Credit => {
                self.0 += 1;
                OPEN.fetch_sub(1, Relaxed);
            }
        }
        Ok(self.0)
    }
}

/// Serves on the port in `BANK_PORT`, from the SQLite file or the PostgreSQL URL in `BANK_STORE`.
pub(crate) async fn serve() -> anyhow::Result<()> {
    let store = std::env::var("BANK_STORE")?;
    let builder = if store.starts_with("postgres:") {
        Node::from_env()?.durable::<Account>(PostgresStore::connect(&store).await?)
    } else {
        Node::from_env()?.durable::<Account>(SqliteStore::open(store).await?)
    };
    let node = builder.start().await?;
    let routes = Router::new().route("/account/{id}/{handler}", post(call));
    let routes = routes.route("/", get(async || OPEN.load(Relaxed).to_string()));
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", std::env::var("BANK_PORT")?.parse()?)).await?;
    Ok(axum::serve(listener, routes.with_state(node.client())).await?)
}

async fn call(
    State(client): State<Client>,
    Path((id, handler)): Path<(u64, String)>,
    headers: HeaderMap,
    body: String,
) -> Result<String, StatusCode> {
    let request = match (handler.as_str(), body.parse()) {
        ("deposit", _) => Request::Deposit,
        ("transfer", Ok(to)) => Request::Transfer { to },
        ("remind", Ok(seconds)) => Request::Remind { seconds },
        _ => return Err(StatusCode::BAD_REQUEST),
    };
    let account = client.durable::<Account>(&id);
    let balance = match headers.get("idempotency-key").and_then(|key| key.to_str().ok()) {
        Some(key) => account.ask_once(key, request).await,
        None => account.ask(request).await,
    };
    Ok(balance.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?.to_string())
}

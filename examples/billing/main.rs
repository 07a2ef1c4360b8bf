//! A billing service whose users are in a table of its own, and whose subscriptions are durable actors in the same file.
//!
//! ```sh
//! cargo run --no-default-features --features gateway,sqlite --example billing -- target/billing.db
//! cargo test --no-default-features --features gateway,sqlite --example billing
//! ```
//!
//! A second argument is the HTTP address. A new user owes the first period, and is listed as overdue until that is paid.

mod subscription;
mod users;

use std::time::Duration;

use anyhow::Context;
use axum::{
    Form, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use datad_gossip::{Client, Node, durable_actors::SqliteStore};
use serde::Deserialize;
use tokio::{net::TcpListener, time::timeout};

use self::{
    subscription::Subscription,
    users::{Overdue, Users},
};

const PRICE: u32 = 10;
const PAGE_START: &str = r#"<!doctype html><meta charset="utf-8"><meta name="color-scheme" content="light dark"><title>Billing</title>
<form method="post" action="/users"><label>Name <input name="name" required></label> <button>Sign up</button></form>
<h1>Overdue subscriptions</h1><table><tr><th>name<th>owes<th>period ends"#;

#[derive(Clone)]
struct Billing {
    client: Client,
    users: Users,
}

#[derive(Deserialize)]
struct Signup {
    name: String,
}

#[derive(Deserialize)]
struct Payment {
    amount: u32,
    /// Makes a form that is sent twice pay once.
    key: String,
}

struct Failure(anyhow::Error);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let path =
        arguments.next().filter(|path| !path.starts_with('-')).context("usage: billing FILE.db [HTTP_ADDRESS]")?;
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let store = SqliteStore::open_application_file(&path).await?;
    let users = Users::open(&path)?;
    let node = Node::from_env()?.durable::<Subscription>(store).start().await?;
    // After this, a new file has the view of summaries, and takes messages for the type.
    node.ready().await?;
    let listener = TcpListener::bind(&address).await.with_context(|| format!("cannot listen on {address}"))?;
    println!("open http://{}/", listener.local_addr()?);

    let routes = Router::new()
        .route("/", get(list_overdue))
        .route("/users", post(sign_up))
        .route("/users/{id}/pay", post(pay))
        .route("/users/{id}/cancel", post(cancel))
        .with_state(Billing { client: node.client(), users });
    axum::serve(listener, routes).with_graceful_shutdown(async { drop(tokio::signal::ctrl_c().await) }).await?;
    node.shutdown().await;
    Ok(())
}

async fn sign_up(State(billing): State<Billing>, Form(signup): Form<Signup>) -> Result<Redirect, Failure> {
    let (id, sent) = billing.users.add(signup.name, PRICE).await?;
    billing.client.hint(&sent);
    // The signup has committed. This wait only lets the next page show the new subscription.
    let subscription = Subscription::at(&billing.client, &id);
    let _ = timeout(Duration::from_secs(2), subscription.watch().wait_for(Subscription::has_begun)).await;
    Ok(Redirect::to("/"))
}

async fn pay(
    State(billing): State<Billing>,
    Path(id): Path<i64>,
    Form(payment): Form<Payment>,
) -> Result<Redirect, Failure> {
    Subscription::at(&billing.client, &id).pay(payment.amount).once(payment.key).await?;
    Ok(Redirect::to("/"))
}

async fn cancel(State(billing): State<Billing>, Path(id): Path<i64>) -> Result<Redirect, Failure> {
    Subscription::at(&billing.client, &id).cancel().await?;
    Ok(Redirect::to("/"))
}

async fn list_overdue(State(billing): State<Billing>) -> Result<Html<String>, Failure> {
    let mut page = PAGE_START.to_owned();
    for Overdue { id, name, owes, ends } in billing.users.overdue().await? {
        let name = name.replace('&', "&amp;").replace('<', "&lt;");
        page += &format!(
            r#"<tr><td>{name}<td>{owes}<td>{ends}<td><form method="post" action="/users/{id}/pay">
            <input type="hidden" name="amount" value="{owes}"><input type="hidden" name="key" value="{ends} {owes}">
            <button>Pay</button> <button formaction="/users/{id}/cancel">Cancel</button></form>"#
        );
    }
    Ok(Html(page + "</table>"))
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        eprintln!("{:#}", self.0);
        (StatusCode::INTERNAL_SERVER_ERROR, "the request has failed").into_response()
    }
}

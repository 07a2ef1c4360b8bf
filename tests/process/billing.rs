//! The billing example as a process.

use std::{path::Path, process::Stdio};

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::harness::{DEADLINE, Load, eventually, get, send};

async fn start(file: &Path) -> (Child, u16) {
    let program = Path::new(env!("CARGO_BIN_EXE_datad-gossip")).with_file_name("examples/billing");
    let mut command = Command::new(program);
    command.arg(file).arg("127.0.0.1:0");
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = timeout(DEADLINE, output.next_line()).await.unwrap().unwrap().unwrap();
    (child, line.trim_start_matches("open http://127.0.0.1:").trim_end_matches('/').parse().unwrap())
}

async fn post(port: u16, path: &str, form: &'static str) -> bool {
    let request = Request::post(path).header("content-type", "application/x-www-form-urlencoded");
    send(port, request.body(Full::new(Bytes::from(form))).unwrap()).await.is_ok_and(|answer| answer.status == 303)
}

async fn overdue(port: u16) -> usize {
    String::from_utf8_lossy(&get(port, "/").await.unwrap().body).matches("<td>&lt;b> é<td>10<td>").count()
}

#[tokio::test]
async fn each_user_has_one_subscription_after_a_kill_and_the_page_shows_each_change_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("billing.db");
    let (mut child, port) = start(&file).await;
    let load = Load::start(4, move |_| async move {
        post(port, "/users", "name=%3Cb%3E+%C3%A9").await;
        Ok(())
    });
    load.until_more(20).await;
    child.kill().await.unwrap();
    load.finish().await;

    let (_child, port) = start(&file).await;
    let database = rusqlite::Connection::open(&file).unwrap();
    let users: u32 = database.query_row("SELECT count(*) FROM users", (), |row| row.get(0)).unwrap();
    let users = users as usize;
    eventually("all users owe one period", async || overdue(port).await == users).await;
    assert!(post(port, "/users/1/cancel", "").await);
    assert_eq!(overdue(port).await, users - 1);
    assert!(post(port, "/users/2/pay", "amount=10&key=1").await);
    assert_eq!(overdue(port).await, users - 2);
}

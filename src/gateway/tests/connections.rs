//! Connection limits, protocols and shutdown.

use super::*;

#[tokio::test]
async fn a_client_that_begins_with_http_2_gets_http_2() {
    let front = front().await;
    let stream = TokioIo::new(TcpStream::connect(front.address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = Request::get("http://localhost/a").body(Full::<Bytes>::default()).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.version(), http::Version::HTTP_2);
    let said = response.into_body().collect().await.unwrap().to_bytes();
    assert!(said.starts_with(b"GET /a [\"host\""), "{said:?}");
    drop(sender);
    let _ = connection.await;
    front.stop().await;
}

#[tokio::test]
async fn connections_that_the_program_accepts_itself_are_served_until_the_end() {
    let front = front().await;
    let (accepted, connections) = tokio::sync::mpsc::channel(2);
    let (stop, stopped) = oneshot::channel::<()>();
    let gateway = Gateway::builder(front.node.client()).build();
    let serving = tokio::spawn(gateway.serve_accepted(connections, async {
        let _ = stopped.await;
    }));
    let mut streams = Vec::new();
    for _ in 0..2 {
        let (ours, theirs) = tokio::io::duplex(1_024);
        accepted.send((theirs, front.address)).await.unwrap();
        streams.push(ours);
    }
    // Open connections continue.
    drop(accepted);
    for (mut stream, (request, status)) in streams.into_iter().zip([("GET /a", 200), ("DELETE /-/keys/a", 403)]) {
        let request = format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
    }
    drop(stop);
    serving.await.unwrap();
    front.stop().await;
}

#[tokio::test]
async fn requests_beyond_the_limit_are_refused_while_operations_go_on() {
    let front = front_with(|gateway| gateway.requests_max(1)).await;
    let mut busy = TcpStream::connect(front.address).await.unwrap();
    busy.write_all(b"GET /endless HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    busy.read_u8().await.unwrap();
    let shed = front.get("/a").await;
    assert_eq!(
        (shed.status(), &shed.headers()[header::RETRY_AFTER]),
        (StatusCode::SERVICE_UNAVAILABLE, &"1".parse().unwrap())
    );
    assert_eq!(front.get("/-/healthz").await.status(), StatusCode::OK);
    assert!(text(&front.get("/-/metrics").await).contains("datad_http_in_flight{kind=\"data\"} 1"));
    drop(busy);
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while front.get("/a").await.status() != StatusCode::OK {
        assert!(tokio::time::Instant::now() < deadline, "a request that was broken off still counts");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    front.stop().await;
}

#[tokio::test]
async fn idle_connections_give_up_their_slots_to_new_ones_and_busy_ones_do_not() {
    let front = front_with(|gateway| gateway.connections_max(3)).await;
    let mut busy = TcpStream::connect(front.address).await.unwrap();
    busy.write_all(b"GET /endless HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    busy.read_u8().await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..5 {
        let mut connection = TcpStream::connect(front.address).await.unwrap();
        if idle.is_empty() {
            connection.write_all(b"GET /-/healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
            connection.read_u8().await.unwrap();
        }
        idle.push(connection);
    }
    for _ in 0..5 {
        assert_eq!(front.get("/-/healthz").await.status(), StatusCode::OK);
    }
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(TIMEOUT, idle[0].read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the connection that was idle for the longest time is closed");
    busy.read_u8().await.unwrap();
    drop(busy);
    front.stop().await;
}

#[tokio::test]
async fn oversized_or_invalid_heads_are_refused() {
    let front = front().await;
    let long = "x".repeat(70_000);
    let response = front.raw(&format!("GET /{long} HTTP/1.1\r\nhost: localhost\r\n\r\n")).await;
    assert!(response.starts_with("HTTP/1.1 414") || response.starts_with("HTTP/1.1 431"), "{response}");
    let response =
        front.raw(&format!("GET /{} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n", &long[..600])).await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("more than 512"), "{response}");
    let response = front.raw("OPTIONS * HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    front.stop().await;
}

#[tokio::test]
async fn stopping_breaks_off_requests_that_do_not_end_by_themselves() {
    let front = front_with(|gateway| gateway.drain(Duration::from_millis(200))).await;
    let mut busy = TcpStream::connect(front.address).await.unwrap();
    busy.write_all(b"GET /endless HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    busy.read_u8().await.unwrap();
    let address = front.address;
    front.stop().await;
    assert!(TcpStream::connect(address).await.is_err());
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, busy.read_to_end(&mut rest)).await.expect("the connection was closed");
}

const HEALTH_CHECK: &[u8] = b"GET /-/healthz HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// Sends a request and blocks, so the reactor does not see the connection.
fn send_health_check<S: std::io::Write>(mut stream: S) -> S {
    stream.write_all(HEALTH_CHECK).unwrap();
    stream
}

fn assert_answered(mut stream: impl std::io::Read) {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[tokio::test]
async fn stopping_answers_the_connections_in_the_backlog() {
    let front = front().await;
    let gateway = || Gateway::builder(front.node.client()).build();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let clients = [(); 3].map(|()| send_health_check(std::net::TcpStream::connect(address).unwrap()));
    gateway().serve(listener, async {}).await.unwrap();
    clients.into_iter().for_each(assert_answered);

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let client = send_health_check(std::os::unix::net::UnixStream::connect(&path).unwrap());
    gateway().serve_unix(listener, async {}).await.unwrap();
    assert_answered(client);

    front.stop().await;
}

#[tokio::test]
async fn stopping_answers_the_connections_that_wait_for_a_slot() {
    let front = front().await;
    let (accepted, connections) = tokio::sync::mpsc::channel(3);
    let mut clients = Vec::new();
    for _ in 0..3 {
        let (mut ours, theirs) = tokio::io::duplex(4_096);
        ours.write_all(HEALTH_CHECK).await.unwrap();
        accepted.send((theirs, front.address)).await.unwrap();
        clients.push(ours);
    }
    // The first connection then has the slot, the second waits for it, and the third is queued.
    let two_are_taken = async { drop(accepted.reserve_many(2).await) };
    let gateway = Gateway::builder(front.node.client()).connections_max(1).build();
    gateway.serve_accepted(connections, two_are_taken).await;
    for mut client in clients {
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        assert_answered(&response[..]);
    }
    front.stop().await;
}

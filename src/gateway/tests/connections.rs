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

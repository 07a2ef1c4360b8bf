//! Truncated, stalled and endless bodies.

use futures::{StreamExt, stream::FuturesUnordered};

use super::*;

/// An HTTP/2 connection with a receive window of this many bytes for each stream.
async fn h2(address: std::net::SocketAddr, window: u32) -> hyper::client::conn::http2::SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(window)
        .handshake(stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

fn get_at(address: std::net::SocketAddr, path: &str) -> Request<Full<Bytes>> {
    Request::get(format!("http://{address}{path}")).body(Full::default()).unwrap()
}

/// Every truncated or malformed body ends its request, and the node keeps serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_whose_body_breaks_at_any_byte_ends_and_hurts_no_other() {
    let (front, holder) = front_beside_a_holder("held").await;
    let headers = "POST /held HTTP/1.1\r\nhost: localhost\r\n";
    let chunked = format!("{headers}transfer-encoding: chunked\r\n\r\n4\r\nabcd\r\n3;x=y\r\nefg\r\n0\r\n\r\n");
    let sized = format!("{headers}content-length: 9\r\n\r\n012345678");
    let long = format!("{headers}content-length: 400000\r\n\r\n{}", "x".repeat(300_000));
    let mut broken: Vec<Vec<u8>> = Vec::new();
    for whole in [&chunked, &sized] {
        let head = whole.find("\r\n\r\n").unwrap() + 4;
        for at in head..whole.len() {
            broken.push(whole.as_bytes()[..at].to_vec());
            let mut damaged = whole.clone().into_bytes();
            damaged[at] = b'Z';
            broken.push(damaged);
        }
    }
    broken.push(format!("{headers}transfer-encoding: chunked\r\n\r\nZZ\r\n").into_bytes());
    broken.push(long.into_bytes());
    let all = futures::future::join_all(broken.iter().map(|bytes| async {
        let mut stream = TcpStream::connect(front.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        // No more data follows: the rest of the body never arrives.
        stream.shutdown().await.unwrap();
        let mut response = Vec::new();
        // Any response will do, as long as it ends.
        let _ = stream.read_to_end(&mut response).await;
    }));
    tokio::time::timeout(TIMEOUT, all).await.expect("each request ends");
    let response = front.get("/-/healthz").await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(front.get("/held").await.status(), StatusCode::OK);
    let located = front.node.client().locate(&Key::new("held").unwrap());
    assert!(
        located.holders.iter().all(|holding| holding.state == crate::core::registry::HoldingState::Ready),
        "a client's failure is not the holder's: {located:?}"
    );
    front.stop().await;
    holder.shutdown().await;
}

/// Ambiguous framing would allow request smuggling.
#[tokio::test]
async fn a_request_with_two_lengths_is_refused_or_one_request_at_every_node() {
    let (front, holder) = front_beside_a_holder("held").await;
    let hidden = "GET /-/members HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let chunked = format!("{:x}\r\n{hidden}\r\n0\r\n\r\n", hidden.len());
    for (headers, is_refused) in [
        ("content-length: 4\r\ntransfer-encoding: chunked", false),
        ("transfer-encoding: chunked\r\ncontent-length: 4", false),
        ("content-length: 4\r\ncontent-length: 5", true),
        ("content-length: +4", true),
        ("transfer-encoding: chunked, identity", true),
        ("transfer-encoding : chunked", true),
    ] {
        let mut stream = TcpStream::connect(front.address).await.unwrap();
        let head = format!("POST /held HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n\r\n");
        stream.write_all(format!("{head}{chunked}").as_bytes()).await.unwrap();
        let mut response = Vec::new();
        // A server that refuses a request need not read the rest of it.
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("it ends");
        let response = String::from_utf8_lossy(&response);
        assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{headers}: {response}");
        assert_eq!(response.starts_with("HTTP/1.1 400"), is_refused, "{headers}: {response}");
        if !is_refused {
            assert!(response.contains(hidden) && !response.contains("\"content-length\""), "{headers}: {response}");
        }
    }
    front.stop().await;
    holder.shutdown().await;
}

#[tokio::test]
async fn clients_that_read_nothing_are_given_up_and_leave_places_for_others_meanwhile() {
    let front = front_with(|gateway| gateway.requests_max(16).client_idle_timeout(Duration::from_secs(2))).await;
    front.get("/x").await;
    let mut greedy = h2(front.address, 0).await;
    let mut held = Vec::new();
    for number in 0..16 {
        let response = greedy.send_request(get_at(front.address, "/endless")).await.unwrap();
        let expected = if number < 12 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        assert_eq!(response.status(), expected, "{number}: a quarter is left to others");
        held.push(response);
    }
    assert_eq!(front.get("/-/readyz").await.status(), StatusCode::OK);
    // All its responses have stalled, so the connection closes and frees its permits.
    let ended = async {
        for response in held.drain(..12) {
            assert!(response.into_body().collect().await.is_err());
        }
    };
    tokio::time::timeout(TIMEOUT, ended).await.expect("stalled responses end");
    let again = async {
        while front.get("/endless-not").await.status() != StatusCode::OK {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, again).await.expect("the places are free again");
    front.stop().await;
}

#[tokio::test]
async fn a_client_that_reads_nothing_loses_its_connection() {
    let front = front_with(|gateway| gateway.client_idle_timeout(Duration::from_secs(1))).await;
    front.get("/x").await;
    let mut stream = TcpStream::connect(front.address).await.unwrap();
    stream.write_all(b"GET /endless HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let in_flight = async |count: u32| {
        let metrics = front.get("/-/metrics").await;
        text(&metrics).contains(&format!("datad_http_in_flight{{kind=\"data\"}} {count}\n"))
    };
    let begun_and_ended = async {
        for count in [1, 0] {
            while !in_flight(count).await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        // The bytes that the kernel holds still arrive, and then the end.
        let mut sent = Vec::new();
        let _ = stream.read_to_end(&mut sent).await;
    };
    tokio::time::timeout(3 * TIMEOUT, begun_and_ended)
        .await
        .expect("the connection ends, though its answer never would");
    front.stop().await;
}

/// RPCs between two nodes get through even when unread responses exceed their connection's window.
#[tokio::test]
async fn stalled_readers_of_data_do_not_stop_calls_between_nodes() {
    let (front, holder) = front_beside_a_holder("silent").await;
    let mut waiting = Vec::new();
    for _ in 0..3 {
        let mut client = h2(front.address, 1 << 20).await;
        for _ in 0..250 {
            waiting.push(client.send_request(get_at(front.address, "/silent")));
        }
    }
    // The others wait for a stream to the holder.
    let mut waiting = FuturesUnordered::from_iter(waiting);
    let mut answers = Vec::new();
    let mut next = async || tokio::time::timeout(TIMEOUT, waiting.next()).await.expect("a response arrives");
    while answers.len() < 350 {
        answers.push(next().await.unwrap().unwrap());
    }
    assert!(answers.iter().all(|response| response.status() == StatusCode::OK));
    let recorded = tokio::time::timeout(TIMEOUT, front.node.client().pin(&Key::new("silent").unwrap(), None)).await;
    let confirmed = recorded.expect("a call is answered").unwrap().confirmed;
    assert!(confirmed.contains(holder.name()), "{confirmed:?}");
    assert_eq!(front.get("/-/readyz").await.status(), StatusCode::OK);
    drop(answers);
    while let Some(response) = next().await {
        assert_eq!(response.unwrap().status(), StatusCode::OK);
    }
    front.stop().await;
    holder.shutdown().await;
}

/// A body that is too large to replay is not sent to a second node when its holder dies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_request_at_a_holder_that_dies_ends_and_hurts_no_other() {
    let (front, holder) = front_beside_a_holder("held").await;
    let head = "POST /held HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 600000\r\n\r\n";
    let requests = (0..8).map(|_| async {
        let mut stream = TcpStream::connect(front.address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(&vec![b'x'; 300_000]).await.unwrap();
        stream
    });
    let mut streams = futures::future::join_all(requests).await;
    drop(holder);
    let ends = futures::future::join_all(streams.iter_mut().map(|stream| async {
        let _ = stream.write_all(&vec![b'x'; 300_000]).await;
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8_lossy(&response).chars().take(12).collect::<String>()
    }));
    let answers = tokio::time::timeout(TIMEOUT, ends).await.expect("each request ends");
    assert!(answers.iter().all(|response| response.is_empty() || response.starts_with("HTTP/1.1 ")), "{answers:?}");
    assert_eq!(front.get("/-/healthz").await.status(), StatusCode::OK);
    front.stop().await;
}

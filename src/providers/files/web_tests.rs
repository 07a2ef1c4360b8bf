//! The answers of web servers, byte by byte: unknown lengths, bodies that break off, missing dates,
//! temporary refusals.

use std::sync::{Arc, Mutex};

use http::{Method, Request, Response, Uri};
use http_body_util::BodyExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;
use crate::{
    key::KeyError,
    provider::{Provider, UpdateError, empty},
    providers::testing::{alone, key},
};

/// The requests that an origin got, unchanged.
type Requests = Arc<Mutex<Vec<String>>>;

/// Starts a web server that sends `response(n, request)` for the n-th request, and closes the connection.
async fn origin(response: impl Fn(usize, &str) -> Vec<u8> + Send + 'static) -> (String, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Requests::default();
    let log = Arc::clone(&requests);
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                if stream.read(&mut byte).await.unwrap_or(0) == 0 {
                    break;
                }
                head.push(byte[0]);
            }
            let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
            log.lock().unwrap().push(head.clone());
            let _ = stream.write_all(&response(number, &head)).await;
            let _ = stream.shutdown().await;
        }
    });
    (url, requests)
}

fn open(url: &str) -> (tempfile::TempDir, Files) {
    let dir = tempfile::tempdir().unwrap();
    let files = Files::open(FilesConfig::new(url, dir.path().join("files"))).unwrap();
    (dir, files)
}

async fn ask(files: &Files, headers: &[(&str, &str)]) -> (Response<()>, String) {
    let mut request = Request::builder().method(Method::GET).uri("/a");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let (parts, body) = files.serve(&key("a"), request.body(empty()).unwrap()).await.unwrap().into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    (Response::from_parts(parts, ()), String::from_utf8(bytes.to_vec()).unwrap())
}

#[tokio::test]
async fn an_object_of_unknown_length_is_read_to_its_end_and_its_fields_are_passed_on() {
    let headers = [
        ("content-type", "application/octet-stream"),
        ("content-encoding", "gzip"),
        ("content-language", "de"),
        ("content-disposition", "attachment; filename=\"x\""),
        ("cache-control", "max-age=60"),
        ("etag", "\"v1\""),
        ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT"),
    ];
    let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let response =
        format!("HTTP/1.1 200 OK\r\n{lines}transfer-encoding: chunked\r\n\r\n3\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n");
    let (url, requests) = origin(move |_, _| response.clone().into_bytes()).await;
    let (_dir, files) = open(&url);
    files.update(&key("a"), alone()).await.unwrap();
    let (response, text) = ask(&files, &[]).await;
    assert_eq!((text.as_str(), &response.headers()["content-length"]), ("hello", &"5".parse().unwrap()));
    for (name, value) in headers {
        assert_eq!(response.headers()[name], value, "{name}");
    }
    let (unchanged, _) = ask(&files, &[("if-none-match", "\"v1\"")]).await;
    assert_eq!(
        (unchanged.status().as_u16(), &unchanged.headers()["cache-control"]),
        (304, &"max-age=60".parse().unwrap())
    );
    files.update(&key("a"), alone()).await.unwrap();
    assert!(
        requests.lock().unwrap()[1].contains("if-none-match: \"v1\""),
        "the tag is compared, although there is no length"
    );
    assert_eq!(requests.lock().unwrap().len(), 2);
}

#[tokio::test]
async fn a_body_that_ends_before_its_announced_length_or_its_last_chunk_is_an_error() {
    for cut in [
        "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n",
    ] {
        let (url, _) = origin(move |_, _| cut.as_bytes().to_vec()).await;
        let (_dir, files) = open(&url);
        let outcome = files.update(&key("a"), alone()).await;
        assert!(matches!(outcome, Err(UpdateError::Unavailable(_))), "{outcome:?}");
        assert!(!files.has(&key("a")).await.unwrap());
    }
}

#[tokio::test]
async fn no_date_is_made_up_for_an_object_that_has_none() {
    let version =
        |number: usize| format!("HTTP/1.1 200 OK\r\netag: \"v{number}\"\r\ncontent-length: 2\r\n\r\nv{number}");
    let (url, _) = origin(move |number, head| {
        let whole = version(number.min(1));
        let cut = if head.starts_with("head ") { whole.len() - 2 } else { whole.len() };
        whole.as_bytes()[..cut].to_vec()
    })
    .await;
    let (_dir, files) = open(&url);
    files.update(&key("a"), alone()).await.unwrap();
    let since = [("if-modified-since", "Thu, 01 Jan 1970 00:00:00 GMT")];
    for expected in ["v0", "v1"] {
        let (response, text) = ask(&files, &since).await;
        assert_eq!((response.status().as_u16(), text.as_str()), (200, expected));
        assert!(!response.headers().contains_key("last-modified"));
        files.update(&key("a"), alone()).await.unwrap();
    }
}

/// `text` in a few answers, each of which breaks off after four bytes; later ones give the rest on
/// request.
fn in_pieces(text: &'static str, tag: &'static str) -> impl Fn(usize, &str) -> Vec<u8> + Send + 'static {
    move |_, head| {
        let from = head.split_once("range: bytes=").and_then(|(_, rest)| rest.split_once('-')?.0.parse::<usize>().ok());
        let is_meant = head.contains(&format!("if-match: {tag}").to_ascii_lowercase());
        let status = match from {
            None => "200 OK".to_owned(),
            Some(_) if !is_meant => return b"HTTP/1.1 412 Precondition Failed\r\ncontent-length: 0\r\n\r\n".to_vec(),
            Some(at) => format!("206 Partial Content\r\ncontent-range: bytes {at}-{}/{}", text.len() - 1, text.len()),
        };
        let rest = &text[from.unwrap_or(0)..];
        let piece = &rest[..rest.len().min(4)];
        format!("HTTP/1.1 {status}\r\netag: {tag}\r\ncontent-length: {}\r\n\r\n{piece}", rest.len()).into_bytes()
    }
}

#[tokio::test]
async fn a_body_that_breaks_off_is_resumed_if_its_tag_is_the_same() {
    let (url, requests) = origin(in_pieces("hello, world", "\"v1\"")).await;
    let (_dir, files) = open(&url);
    files.update(&key("a"), alone()).await.unwrap();
    assert_eq!(ask(&files, &[]).await.1, "hello, world");
    let requests = requests.lock().unwrap().clone();
    assert_eq!(requests.len(), 3);
    assert!(requests[1].contains("range: bytes=4-") && requests[2].contains("range: bytes=8-"), "{requests:?}");
}

#[tokio::test]
async fn a_body_without_a_strong_tag_is_not_resumed() {
    let (url, requests) = origin(in_pieces("hello, world", "W/\"v1\"")).await;
    let (_dir, files) = open(&url);
    let outcome = files.update(&key("a"), alone()).await;
    assert!(matches!(outcome, Err(UpdateError::Unavailable(_))), "{outcome:?}");
    assert!(matches!(&requests.lock().unwrap()[..], [_, again] if !again.contains("range")));
}

#[tokio::test]
async fn an_origin_that_limits_the_rate_is_reported_as_such() {
    for (lines, expected) in [
        ("403 Forbidden\r\nretry-after: 30", Some(30)),
        ("429 Too Many Requests\r\nretry-after: 7", Some(7)),
        ("429 Too Many Requests", Some(0)),
        ("503 Service Unavailable\r\nretry-after: 120", Some(120)),
        ("503 Service Unavailable", None),
    ] {
        let (url, _) = origin(move |_, _| format!("HTTP/1.1 {lines}\r\ncontent-length: 0\r\n\r\n").into_bytes()).await;
        let (_dir, files) = open(&url);
        let outcome = files.update(&key("a"), alone()).await;
        match (&outcome, expected) {
            (Err(UpdateError::Later { after, .. }), Some(seconds)) => assert_eq!(after.as_secs(), seconds, "{lines}"),
            (Err(UpdateError::Unavailable(_)), None) => {}
            _ => panic!("{lines}: {outcome:?}"),
        }
    }
}

#[tokio::test]
async fn a_redirect_to_a_sign_in_page_is_a_refusal() {
    for to in ["/users/sign_in?back=/a", "/login.html", "/-/../oauth2/authorize"] {
        let (url, requests) = origin(move |_, head| {
            let found = format!("HTTP/1.1 302 Found\r\nlocation: {to}\r\ncontent-length: 0\r\n\r\n");
            let page = "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: 4\r\n\r\nform".to_owned();
            if head.starts_with("get /a ") { found } else { page }.into_bytes()
        })
        .await;
        let (_dir, files) = open(&url);
        let outcome = files.update(&key("a"), alone()).await;
        assert!(matches!(outcome, Err(UpdateError::Forbidden(_))), "{to}: {outcome:?}");
        assert_eq!(requests.lock().unwrap().len(), 2, "{to}");
    }
}

#[tokio::test]
async fn requests_that_differ_in_their_query_get_the_same_answer_only_if_the_source_ignores_queries() {
    let (_dir, files) = open("http://127.0.0.1:9/base");
    let uri = |text: &str| text.parse::<Uri>().unwrap();
    assert!(matches!(files.key_of_request(&uri("/q?a=1")), Err(KeyError::Refused(_))));
    assert_eq!(files.key_of_request(&uri("/q")).unwrap(), key("q"));
    let dir = tempfile::tempdir().unwrap();
    let folder = Files::open(FilesConfig::new(dir.path().to_str().unwrap(), dir.path().join("own"))).unwrap();
    assert_eq!(folder.key_of_request(&uri("/q?a=1")).unwrap(), key("q"));
}

#[tokio::test]
async fn an_error_of_a_web_server_does_not_mean_that_it_lacks_an_object() {
    let statuses = ["200 OK", "404 Not Found", "503 Service Unavailable", "403 Forbidden"];
    let (url, requests) = origin(move |number, _| {
        format!("HTTP/1.1 {}\r\ncontent-length: 0\r\n\r\n", statuses[number.min(3)]).into_bytes()
    })
    .await;
    let (_dir, files) = open(&url);
    assert!(matches!(files.is_at_origin(&key("a")).await, Ok(Some(true))));
    assert!(matches!(files.is_at_origin(&key("a")).await, Ok(Some(false))));
    assert!(!matches!(files.is_at_origin(&key("a")).await, Ok(Some(_))));
    assert!(!matches!(files.is_at_origin(&key("a")).await, Ok(Some(true))));
    assert!(
        requests.lock().unwrap()[..3].iter().all(|head| head.starts_with("head ")),
        "GET follows only a failed HEAD"
    );
}

#[tokio::test]
async fn a_copy_can_be_confirmed_at_an_origin_that_refuses_head() {
    for validator in ["etag: \"v1\"", "last-modified: Thu, 01 Jan 2026 00:00:00 GMT", "x-no-validator: 1"] {
        let (url, _) = origin(move |_, head| {
            let status = match head {
                _ if head.starts_with("head ") => 403,
                _ if head.contains("\nif-") => 304,
                _ => 200,
            };
            format!("HTTP/1.1 {status} X\r\n{validator}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").into_bytes()
        })
        .await;
        let (_dir, files) = open(&url);
        for is_new in [true, false] {
            assert_eq!(files.is_at_origin(&key("a")).await.unwrap(), Some(true), "{validator}");
            let context = alone();
            files.update(&key("a"), context.clone()).await.unwrap();
            assert_eq!(context.changed(), Some(is_new), "{validator}");
        }
    }
}

#[tokio::test]
async fn a_denial_is_a_credentials_problem_once_a_copy_is_held() {
    for denial in ["401 Unauthorized", "403 Forbidden", "203 X\r\ncontent-type: text/html"] {
        let (url, _) = origin(move |number, _| {
            let status = if number == 0 { "200 OK" } else { denial };
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").into_bytes()
        })
        .await;
        let (_dir, files) = open(&url);
        files.update(&key("a.zip"), alone()).await.unwrap();
        assert!(matches!(files.update(&key("a.zip"), alone()).await, Err(UpdateError::Denied(_))), "{denial}");
    }
}

#[test]
fn web_servers_of_cloud_providers_are_not_taken_for_object_stores() {
    // Opening a source sends no request.
    for url in ["https://account.blob.core.windows.net/container", "https://files.eu-west-1.elb.amazonaws.com/a"] {
        assert!(matches!(open(url).1.source, source::Source::Web(_)), "{url}");
    }
}

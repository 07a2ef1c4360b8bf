//! A mirror that is removed while git reads it. git then omits references, and still succeeds.

use bytes::Bytes;
use http_body_util::BodyExt;

use super::*;

/// Serves `request` with a git that prints `start`, waits until the mirror is gone, and ends its response.
async fn serve_during_removal(request: Request<Body>, start: &[u8]) -> Result<Result<Bytes, String>, ServeError> {
    let lab = Lab::new().await;
    fs::write(lab.path("start"), [b"Content-Type: text/plain\r\n\r\n", start].concat()).unwrap();
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = http-backend ] || exec git \"$@\"\ncd '{}'\ncat start\ntouch waiting\n\
         until [ -e removed ]; do sleep 0.01; done\nprintf 0000",
        lab.path("").display()
    );
    let provider = lab.provider_with("a", &script);
    let key = key("org/repo");
    provider.update(&key, alone()).await.unwrap();
    let remove = async {
        provider.remove(&key).await.unwrap();
        fs::write(lab.path("removed"), "").unwrap();
    };
    let response = if start.is_empty() {
        let remove = async {
            eventually("git runs", || lab.path("waiting").exists()).await;
            remove.await;
        };
        tokio::join!(provider.serve(&key, request), remove).0?
    } else {
        let response = provider.serve(&key, request).await?;
        remove.await;
        response
    };
    Ok(response.into_body().collect().await.map(|body| body.to_bytes()).map_err(|error| error.to_string()))
}

pub(super) fn command(name: &str) -> Request<Body> {
    let request = Request::post("/org/repo/git-upload-pack").header("git-protocol", "version=2");
    let request = request.header(header::CONTENT_TYPE, "application/x-git-upload-pack-request");
    request.body(full(format!("{:04x}command={name}\n00010000", name.len() + 13))).unwrap()
}

#[tokio::test]
async fn a_listing_is_left_to_another_holder() {
    for request in [command("ls-refs"), request(Method::GET, "/org/repo/info/refs?service=git-upload-pack")] {
        let served = serve_during_removal(request, b"").await;
        assert!(matches!(served, Err(ServeError::NotHeld)), "{served:?}");
    }
}

#[tokio::test]
async fn a_long_listing_that_has_begun_fails() {
    let start = b"0008ref\n".repeat(10_000);
    let error = serve_during_removal(command("ls-refs"), &start).await.unwrap().unwrap_err();
    assert!(error.contains("removed or replaced"), "{error}");
}

#[tokio::test]
async fn a_pack_that_has_begun_continues() {
    let body = serve_during_removal(command("fetch"), b"000dpackfile\n0009\x01PACK").await.unwrap().unwrap();
    assert!(body.ends_with(b"PACK0000"), "{body:?}");
}

//! Buffers the start of a remote response, so that a holder that dies during a short response costs a retry instead of an error.

use http::Response;
use tokio::time::timeout;

use crate::{
    limits::Limits,
    provider::{Body, BoxError},
    util::body::BufferedBody,
};

/// Reads the start of `response`, within the size and the time that `limits` allow.
///
/// A sender that is killed closes nothing, so its response only stalls. After the timeout, more data or `is_lost` tells a slow
/// sender from a dead one.
pub(super) async fn prebuffer(
    response: Response<Body>,
    limits: &Limits,
    is_lost: impl Future<Output = bool>,
) -> Result<Response<Body>, BoxError> {
    let Some(bytes_max) = limits.hold_back_bytes.checked_sub(1) else { return Ok(response) };
    let (head, body) = response.into_parts();
    let mut body = BufferedBody::new(body);
    match timeout(limits.hold_back_time, body.fill(bytes_max)).await {
        Ok(filled) => filled?,
        Err(_) => tokio::select! {
            biased;
            filled = body.fill(body.buffered_bytes()) => filled?,
            is_lost = is_lost => if is_lost { return Err("the node became unreachable during its response".into()) },
        },
    }
    Ok(Response::from_parts(head, body.into_body()))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use bytes::Bytes;
    use futures::stream;
    use http_body::Frame;
    use http_body_util::BodyExt;
    use tokio::time::Instant;

    use super::*;
    use crate::provider;

    #[tokio::test]
    async fn frames_without_data_are_not_kept() {
        let chunks = [0; 1_000].into_iter().chain([Limits::default().hold_back_bytes + 1]);
        let frames = chunks.map(|bytes| Ok::<_, std::io::Error>(Frame::data(Bytes::from(vec![b'x'; bytes]))));
        let body = provider::body(http_body_util::StreamBody::new(stream::iter(frames)));
        let mut response = prebuffer(Response::new(body), &Limits::default(), ready(false)).await.unwrap().into_body();
        assert!(!response.frame().await.unwrap().unwrap().into_data().unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_response_that_breaks_early_is_a_failed_attempt() {
        let parts = [Ok(Frame::data(Bytes::from_static(b"ab"))), Err(std::io::Error::other("gone"))];
        let broken = provider::body(http_body_util::StreamBody::new(stream::iter(parts)));
        assert!(prebuffer(Response::new(broken), &Limits::default(), ready(false)).await.is_err());
        let good = prebuffer(Response::new(provider::full("abc")), &Limits::default(), ready(false)).await.unwrap();
        assert_eq!(good.into_body().collect().await.unwrap().to_bytes(), "abc");
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_trickles_is_not_held_for_long() {
        let (_keep, body) = http_body_util::channel::Channel::<Bytes, BoxError>::new(1);
        let started = Instant::now();
        prebuffer(Response::new(provider::body(body)), &Limits::default(), ready(false)).await.unwrap();
        assert_eq!(started.elapsed(), Limits::default().hold_back_time);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_stands_still_fails_if_its_sender_is_lost_and_goes_on_with_more_data() {
        let limits = Limits::default();
        let (_keep, body) = http_body_util::channel::Channel::<Bytes, BoxError>::new(1);
        assert!(prebuffer(Response::new(provider::body(body)), &limits, ready(true)).await.is_err());
        let (mut sender, body) = http_body_util::channel::Channel::<Bytes, BoxError>::new(1);
        let sends = async {
            tokio::time::sleep(2 * limits.hold_back_time).await;
            sender.send_data("late".into()).await.unwrap();
        };
        let (response, ()) = tokio::join!(prebuffer(Response::new(provider::body(body)), &limits, pending()), sends);
        assert_eq!(response.unwrap().into_body().frame().await.unwrap().unwrap().into_data().unwrap(), "late");
    }
}

//! The beginning of a response is held back until it is long enough or has taken too long: a holder
//! that dies within a short response then costs the client nothing.

use std::{collections::VecDeque, pin::pin};

use http::Response;
use http_body_util::BodyExt;
use tokio::time::Instant;

use crate::{
    limits::Limits,
    provider::{self, Body, BoxError, Prefixed, set_aside, whole},
};

/// Reads the beginning of a response, so that its failure is still a failed attempt and not a
/// failed response.
///
/// A sender that is killed closes nothing, so its response merely stands still. When the time is
/// over, more data or `is_lost` decides whether the beginning is passed on.
pub(super) async fn prebuffer(
    response: Response<Body>,
    limits: &Limits,
    is_lost: impl Future<Output = bool>,
) -> Result<Response<Body>, BoxError> {
    let (head, mut body) = response.into_parts();
    let until = Instant::now() + limits.hold_back_time;
    let mut start = VecDeque::new();
    let (mut length, mut is_late) = (0, false);
    let mut is_lost = pin!(is_lost);
    while length < limits.hold_back_bytes && !is_late {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            is_lost = async {
                tokio::time::sleep_until(until).await;
                is_late = true;
                is_lost.as_mut().await
            } => if is_lost { return Err("it has stopped answering within its response".into()) } else { break },
        };
        match frame {
            Some(frame) => {
                if let Ok(data) = frame?.into_data() {
                    length += data.len();
                    set_aside(&mut start, data);
                }
            }
            None => return Ok(Response::from_parts(head, whole(start))),
        }
    }
    Ok(Response::from_parts(head, provider::body(Prefixed { start, rest: Some(body) })))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use bytes::Bytes;
    use futures::stream;
    use http_body::Frame;

    use super::*;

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

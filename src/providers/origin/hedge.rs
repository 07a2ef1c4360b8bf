//! Starts a second attempt beside a shared download that has been silent for [`SILENCE_MAX`]. The first to succeed wins.
//!
//! ```text
//!   first    |-- bytes --|...... 20 s ......|............x
//!   second                                  |-- bytes --|
//! ```
//!
//! This is a hedged request (Dean and Barroso, "The Tail at Scale"). One stalled connection would otherwise hold up all clients of the
//! download until its timeout. That timeout stays, because a proxy may buffer a response for longer.
//!
//! | what is silent | function | the second attempt |
//! | --- | --- | --- |
//! | a request, before its headers | [`request`] | the same request |
//! | a body | [`next_chunk`], [`stream`] | the rest of the same bytes |
//! | a git transfer into a folder | [`transfer`] | the same transfer into another folder |
//!
//! Only a call that [allows it](OriginCall::hedged) gets a second attempt, and that attempt is never hedged itself. It has its own
//! [`SilenceClock`], so its bytes do not count as a recovery of the origin unless it gets further than the first.
//!
//! If the second attempt finds that the origin has replaced the content, the body fails as [`replaced`] at once. New clients would
//! otherwise join a download that is both stalled and outdated.
//!
//! The second attempt is part of the same call, so it takes no further slot and does not count against `origin_limits`. git's
//! keep-alive packets count as bytes, except where the git process downloads, as over ssh or with protocol version 0.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::provider::{
    UpdateError,
    silence::{SILENCE_MAX, SilenceClock},
    tier::OriginCall,
};

/// A second attempt that is silent for this long is cancelled if the first has resumed. git sends a keep-alive packet every 5 s.
const IDLE_MAX: Duration = Duration::from_secs(6);
/// How often the clocks of both attempts are compared.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

type Chunks<'a> = BoxStream<'a, Result<Bytes, UpdateError>>;

const REPLACED: &str = "the origin has replaced the file during its download";

/// What the second attempt of a body has found.
pub(crate) enum Rest<'a> {
    Bytes(Chunks<'a>),
    /// The origin has another version, or none.
    Replaced,
}

/// Returns the error of a body whose rest the origin no longer has. A new download may succeed.
pub(crate) fn replaced() -> UpdateError {
    UpdateError::Unavailable(REPLACED.to_owned())
}

pub(crate) fn is_replaced(error: &UpdateError) -> bool {
    matches!(error, UpdateError::Unavailable(reason) if reason == REPLACED)
}

/// What a second attempt has to know about the bytes that the first has delivered.
pub(crate) trait Delivered: Default + Send + 'static {
    fn add(&mut self, chunk: &[u8]);
}

/// Returns the result of `first`, or that of `second` if `first` takes too long. Neither reports progress before it completes.
pub(crate) async fn request<T, E>(
    mut first: impl Future<Output = Result<T, E>> + Unpin,
    second: impl Future<Output = Option<T>>,
) -> Result<T, E> {
    if let Ok(result) = timeout(SILENCE_MAX, &mut first).await {
        return result;
    }
    Box::pin(race(first, None, second.map(|output| output.map(Ok)), Result::is_ok)).await
}

/// Returns the next of `chunks`. If they stall and `rest` delivers, `rest` replaces them.
pub(crate) async fn next_chunk<'a>(
    chunks: &mut Chunks<'a>,
    rest: impl Future<Output = Option<Rest<'a>>>,
) -> Result<Option<Bytes>, UpdateError> {
    let first = chunks.try_next().map_ok(|chunk| (chunk, None));
    let second = async {
        let Rest::Bytes(rest) = rest.await? else { return Some((None, Some(Rest::Replaced))) };
        let mut rest = rest.try_filter(|chunk| ready(!chunk.is_empty())).boxed();
        let chunk = rest.try_next().await.ok()?;
        Some((chunk, Some(Rest::Bytes(rest))))
    };
    let (chunk, rest) = request(first, second).await?;
    let Some(rest) = rest else { return Ok(chunk) };
    let clock = OriginCall::clock();
    clock.note_received();
    match rest {
        Rest::Bytes(rest) => *chunks = clock.time_stream(rest),
        Rest::Replaced => return Err(replaced()),
    }
    Ok(chunk)
}

/// Yields `chunks`. If they stall, it may switch to `rest`, which continues after the bytes that they have delivered.
pub(crate) fn stream<D: Delivered>(
    chunks: Chunks<'static>,
    rest: impl Fn(&D) -> BoxFuture<'static, Option<Rest<'static>>> + Send + 'static,
) -> Chunks<'static> {
    let all = stream::try_unfold((chunks, D::default(), rest), |(mut chunks, mut delivered, mut rest)| async move {
        let second = {
            let rest = &mut rest;
            let delivered = &mut delivered;
            async move { rest(delivered).await }
        };
        let Some(chunk) = next_chunk(&mut chunks, second).await? else { return Ok(None) };
        delivered.add(&chunk);
        Ok(Some((chunk, (chunks, delivered, rest))))
    });
    all.boxed()
}

/// Runs `attempt`, and once more if it is silent for too long. Each reports its progress to [`OriginCall::clock`].
pub(crate) async fn transfer<T, F: Future<Output = T>>(attempt: impl Fn() -> F, is_success: fn(&T) -> bool) -> T {
    if !OriginCall::may_hedge() {
        return Box::pin(attempt()).await;
    }
    let clock = SilenceClock::continuous();
    let mut first = Box::pin(OriginCall::attempt(clock.clone(), Box::pin(attempt())));
    tokio::select! {
        biased;
        result = &mut first => return result,
        () = clock.reaches(SILENCE_MAX) => {}
    }
    let second = Box::pin(attempt()).map(|result| Some(result).filter(is_success));
    Box::pin(race(first, Some(&clock), second, is_success)).await
}

/// Runs `second` beside the silent `first`. If neither succeeds, the result is that of `first`.
async fn race<T>(
    mut first: impl Future<Output = T> + Unpin,
    first_clock: Option<&SilenceClock>,
    second: impl Future<Output = Option<T>>,
    is_success: fn(&T) -> bool,
) -> T {
    if !OriginCall::may_hedge() {
        return first.await;
    }
    debug!("the download is silent; starting a second attempt");
    let clock = SilenceClock::continuous();
    let mut second = Box::pin(OriginCall::attempt(clock.clone(), second));
    let ended = tokio::select! {
        biased;
        result = &mut first => Some(result),
        result = &mut second => match result {
            Some(result) => return result,
            None => None,
        },
        () = until_needless(first_clock, &clock) => None,
    };
    let Some(result) = ended else {
        drop(second);
        return first.await;
    };
    // A second attempt that is silent too would only delay the failure.
    let is_working = clock.has_received() && clock.elapsed() < SILENCE_MAX;
    if is_success(&result) || !is_working {
        return result;
    }
    second.await.unwrap_or(result)
}

/// Completes when the first attempt has resumed while the second is idle. Behind a buffering proxy, both would send the whole pack.
async fn until_needless(first: Option<&SilenceClock>, second: &SilenceClock) {
    let Some(first) = first else { return std::future::pending().await };
    while second.elapsed() < IDLE_MAX || second.elapsed() <= first.elapsed() {
        sleep(COMPARE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::time::Instant;

    use super::*;

    /// The pauses of an attempt in seconds, with a byte between them, and whether it then succeeds.
    type Script = (&'static [u64], bool);

    const HANGS: Script = (&[60], false);

    /// Returns the number of the attempt that has succeeded, the seconds that have passed, and the bytes of each attempt that has begun.
    async fn run(call: OriginCall, scripts: [Script; 2]) -> (Option<usize>, u64, Vec<usize>) {
        let received = Mutex::new(Vec::new());
        let attempt = || async {
            let number = received.lock().unwrap().len();
            received.lock().unwrap().push(0);
            let (pauses, succeeds) = scripts[number];
            for (bytes, pause) in pauses.iter().enumerate() {
                if bytes > 0 {
                    OriginCall::clock().note_received();
                    received.lock().unwrap()[number] = bytes;
                }
                sleep(Duration::from_secs(*pause)).await;
            }
            succeeds.then_some(number)
        };
        let began = Instant::now();
        let (winner, _) = call.run(transfer(attempt, Option::is_some)).await;
        (winner, began.elapsed().as_secs(), received.into_inner().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_transfer_gets_one_second_attempt_and_keeps_its_timeout() {
        let cases: [(&str, [Script; 2], _); 8] = [
            ("slow", [(&[19, 19, 19], true), HANGS], (Some(0), 57, vec![2])),
            ("fails early", [(&[19], false), HANGS], (None, 19, vec![0])),
            ("stalls once", [(&[5, 60], false), (&[1], true)], (Some(1), 26, vec![1, 0])),
            ("only pauses", [(&[25], true), (&[1, 4, 4], true)], (Some(0), 25, vec![0, 1])),
            ("second is refused", [(&[50], true), (&[1], false)], (Some(0), 50, vec![0, 0])),
            ("both hang", [HANGS, HANGS], (None, 60, vec![0, 0])),
            ("second outlasts the first", [HANGS, (&[15, 15, 15, 15], true)], (Some(1), 80, vec![0, 3])),
            ("buffered", [(&[30, 15, 15], true), (&[30, 15, 15], true)], (Some(0), 60, vec![2, 0])),
        ];
        for (name, scripts, expected) in cases {
            assert_eq!(run(OriginCall::default().hedged(), scripts).await, expected, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_is_no_shared_download_has_one_attempt() {
        assert_eq!(run(OriginCall::default(), [HANGS, (&[1], true)]).await, (None, 60, vec![0]));
    }
}

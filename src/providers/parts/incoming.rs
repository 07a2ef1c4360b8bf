//! Lets clients read a download that is still in progress.
//!
//! ```text
//!   update:  source --> memory, or a part file --> verified --> commit
//!   client:             wait for the first byte that is wanted --> head, then bytes as they come
//! ```
//!
//! A response does not end before the download is verified. If the download fails, the response body fails too.

use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, stream};
use http::{Response, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::{sync::watch, time::timeout};

use crate::{
    fs::FileReader,
    key::Key,
    provider::{Body, BoxError, UpdateContext, body},
};

/// A body that arrives within this time is not streamed, which saves calls between nodes and lets an error keep its status.
pub(crate) const STREAM_AFTER: Duration = Duration::from_millis(10);

/// The downloads that clients can read, by object name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Incoming(Arc<Mutex<BTreeMap<Key, watch::Receiver<Download>>>>);

/// A response without its body, and the byte range to send.
pub(crate) type Head = (Response<Body>, Option<Range<u64>>);

/// Builds the head for a request, or returns `None` if that has to wait for the whole download.
type HeadOf = dyn Fn(&Parts) -> io::Result<Option<Head>> + Send + Sync;

/// One download in progress. Its sender is dropped when it ends.
struct Download {
    head: Box<HeadOf>,
    /// Its content, until there is a file.
    memory: Vec<u8>,
    file: Option<FileReader>,
    received: u64,
    /// Without it, only the end of the body tells a client that it has everything.
    size: Option<u64>,
    is_verified: bool,
}

impl Download {
    /// Withholds the last byte until the download is verified.
    fn readable(&self) -> u64 {
        self.received.saturating_sub((!self.is_verified && self.size == Some(self.received)).into())
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.lock().keys()).finish()
    }
}

impl Incoming {
    /// Starts a download. Clients can read it from its [offer](Entry::offer_after) until the entry is dropped.
    pub(crate) fn begin(
        &self,
        name: &Key,
        size: Option<u64>,
        head: impl Fn(&Parts) -> io::Result<Option<Head>> + Send + Sync + 'static,
    ) -> Entry {
        let download =
            Download { head: Box::new(head), memory: Vec::new(), file: None, received: 0, size, is_verified: false };
        Entry { incoming: self.clone(), name: name.clone(), download: watch::Sender::new(download) }
    }

    /// Responds as soon as the first requested byte has arrived. Returns `None` if `name` is not being downloaded.
    pub(crate) async fn respond(&self, name: &Key, request: &Parts) -> io::Result<Option<Response<Body>>> {
        let Some(mut download) = self.lock().get(name).cloned() else { return Ok(None) };
        let Some((response, range)) = (download.borrow().head)(request)? else { return Ok(None) };
        let Some(range) = range else { return Ok(Some(response)) };
        let is_readable = download.wait_for(|now| now.is_verified || now.readable() > range.start).await.is_ok();
        Ok(is_readable.then(|| response.map(|_| body(StreamBody::new(follow(download, range))))))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, watch::Receiver<Download>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Streams `range` as it arrives, or up to the end of the download.
fn follow(
    download: watch::Receiver<Download>,
    range: Range<u64>,
) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
    stream::try_unfold((download, range), |(mut download, range)| async move {
        let (source, next) = {
            let now =
                download.wait_for(|now| range.is_empty() || now.is_verified || now.readable() > range.start).await;
            let now = now.map_err(|_| "the download failed")?;
            let next = range.start..now.readable().min(range.end);
            if next.is_empty() {
                return Ok(None);
            }
            (now.file.clone().ok_or_else(|| now.memory[next.start as usize..next.end as usize].to_vec()), next)
        };
        let bytes = match source {
            Ok(file) => file.read(next).await?,
            Err(memory) => memory.into(),
        };
        let rest = range.start + bytes.len() as u64..range.end;
        Ok(Some((Frame::data(bytes), (download, rest))))
    })
}

/// The writer's handle to a download.
pub(crate) struct Entry {
    incoming: Incoming,
    name: Key,
    download: watch::Sender<Download>,
}

impl Entry {
    /// Runs `work`, and notifies the waiting clients if it takes longer than `delay`.
    pub(crate) async fn offer_after<T>(
        &self,
        delay: Duration,
        context: &UpdateContext,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        if let Ok(result) = timeout(delay, &mut work).await {
            return result;
        }
        self.offer();
        context.note_readable();
        work.await
    }

    fn offer(&self) {
        self.incoming.lock().insert(self.name.clone(), self.download.subscribe());
    }

    /// Appends to a download that is kept in memory.
    pub(crate) fn buffered(&self, chunk: &[u8]) {
        self.download.send_modify(|now| {
            now.memory.extend_from_slice(chunk);
            now.received = now.memory.len() as u64;
        });
    }

    /// Records that `file` has the first `bytes` bytes.
    pub(crate) fn written(&self, file: &FileReader, bytes: u64) {
        self.download.send_modify(|now| {
            now.memory = Vec::new();
            now.file = Some(file.clone());
            now.received = bytes;
        });
    }

    /// Marks the download as complete and correct.
    pub(crate) fn verified(&self) {
        self.download.send_modify(|now| now.is_verified = true);
    }

    /// Replaces the head, once the content's hash and version are known.
    pub(crate) fn describe(&self, head: impl Fn(&Parts) -> io::Result<Option<Head>> + Send + Sync + 'static) {
        self.download.send_modify(|now| now.head = Box::new(head));
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut offered = self.incoming.lock();
        if offered.get(&self.name).is_some_and(|offered| offered.same_channel(&self.download.subscribe())) {
            offered.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{Request, header};
    use http_body_util::BodyExt;

    use super::*;
    use crate::providers::{
        parts::{Validators, head_of},
        testing::key,
    };

    fn begin(incoming: &Incoming) -> Entry {
        let known = || Validators { size: 9, etag: "\"v\"".parse().unwrap(), modified: None };
        let entry = incoming.begin(&key("a"), Some(9), move |request| Ok(Some(head_of(request, known()))));
        entry.offer();
        entry
    }

    fn ask(fields: &[(&str, &str)]) -> Parts {
        let request = fields.iter().fold(Request::get("/a"), |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    #[tokio::test]
    async fn a_part_is_served_as_its_bytes_arrive_and_breaks_off_with_the_fetch() {
        for fails in [false, true] {
            let incoming = Incoming::default();
            let entry = begin(&incoming);
            let asked = ask(&[("range", "bytes=2-5")]);
            let name = key("a");
            let mut respond = Box::pin(incoming.respond(&name, &asked));
            assert!(futures::poll!(&mut respond).is_pending());
            entry.buffered(b"abcd");
            let response = respond.await.unwrap().unwrap();
            assert_eq!(response.headers()[header::CONTENT_RANGE], "bytes 2-5/9");
            assert_eq!(response.headers()[header::ETAG], "\"v\"");
            let mut body = response.into_body();
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "cd");
            if fails {
                drop(entry);
                assert!(body.collect().await.is_err());
            } else {
                entry.buffered(b"efghi");
                entry.verified();
                drop(entry);
                assert_eq!(body.collect().await.unwrap().to_bytes(), "ef");
            }
            assert!(incoming.respond(&name, &asked).await.unwrap().is_none(), "it is not being fetched any more");
        }
    }

    #[tokio::test]
    async fn parts_are_served_only_of_the_requested_version() {
        let incoming = Incoming::default();
        let entry = begin(&incoming);
        entry.buffered(b"abcdefghi");
        entry.verified();
        for (fields, status, content) in [
            (&[][..], 200, "abcdefghi"),
            (&[("range", "bytes=-2")], 206, "hi"),
            (&[("range", "bytes=0-1"), ("if-range", "\"other\"")], 200, "abcdefghi"),
            (&[("range", "bytes=0-1,3-4")], 200, "abcdefghi"),
            (&[("range", "bytes=9-")], 416, ""),
            (&[("if-none-match", "\"v\"")], 304, ""),
            (&[("if-match", "\"other\"")], 412, ""),
        ] {
            let response = incoming.respond(&key("a"), &ask(fields)).await.unwrap().unwrap();
            assert_eq!(response.status().as_u16(), status, "{fields:?}");
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), content, "{fields:?}");
        }
    }
}

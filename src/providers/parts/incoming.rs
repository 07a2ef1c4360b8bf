//! Lets clients read a download that is still in progress.
//!
//! ```text
//!   update:  source --> part file, and how far it is readable --> commit
//!   client:             wait for the first byte that is wanted --> head, then bytes as they come
//! ```
//!
//! This requires a known length and a strong `ETag`, so that a reader can resume at another copy. If the download
//! fails, the response body fails too.

use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use bytes::Bytes;
use futures::{Stream, stream};
use http::{Response, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::{Notify, watch};

use crate::{
    durable::{Durable, FileReader},
    key::Key,
    provider::{Body, BoxError, body},
};

/// The downloads in progress, by object name.
#[derive(Debug, Default)]
pub(crate) struct Incoming(Mutex<BTreeMap<Key, Arc<Download>>>);

/// Builds a response without its body, and the byte range to send.
type Head = dyn Fn(&Parts) -> io::Result<(Response<Body>, Option<Range<u64>>)> + Send + Sync;

/// One download in progress.
struct Download {
    /// Built from the origin's metadata.
    head: Box<Head>,
    /// The file that it is written to.
    file: OnceLock<PathBuf>,
    /// The number of readable bytes, or `None` after a failure.
    readable: watch::Sender<Option<u64>>,
    /// Tells the writer that a reader is waiting.
    wanted: Notify,
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Incoming {
    /// Registers a download until the returned entry is ended or dropped.
    pub(crate) fn begin(
        &self,
        name: &Key,
        head: impl Fn(&Parts) -> io::Result<(Response<Body>, Option<Range<u64>>)> + Send + Sync + 'static,
    ) -> Entry<'_> {
        let (file, readable, wanted) = (OnceLock::new(), watch::Sender::new(Some(0)), Notify::new());
        let download = Arc::new(Download { head: Box::new(head), file, readable, wanted });
        self.lock().insert(name.clone(), download.clone());
        Entry { incoming: self, name: name.clone(), download, is_whole: false }
    }

    /// Responds as soon as the first requested byte has arrived. Returns `None` if `name` is not being downloaded.
    pub(crate) async fn respond(
        &self,
        name: &Key,
        request: &Parts,
        durable: &Durable,
    ) -> io::Result<Option<Response<Body>>> {
        let Some(download) = self.lock().get(name).cloned() else { return Ok(None) };
        let (mut response, range) = (download.head)(request)?;
        let Some(range) = range.filter(|range| !range.is_empty()) else { return Ok(Some(response)) };
        // From now on the writer flushes the file for readers, too.
        let mut readable = download.readable.subscribe();
        download.wanted.notify_one();
        if reaches(&mut readable, range.start).await.is_none() {
            return Ok(None);
        }
        let Some(path) = download.file.get() else { return Ok(None) };
        let file = match durable.open(path.clone()).await {
            Ok(file) => file,
            // The download has finished and the file was renamed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        *response.body_mut() = body(StreamBody::new(follow(file, readable, range)));
        Ok(Some(response))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Download>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Waits for the byte at `position`, and returns the readable length, or `None` if the download fails.
async fn reaches(readable: &mut watch::Receiver<Option<u64>>, position: u64) -> Option<u64> {
    let there = readable.wait_for(|readable| readable.is_none_or(|bytes| bytes > position)).await;
    there.ok().and_then(|readable| *readable)
}

/// Streams `range` as it arrives.
fn follow(
    file: FileReader,
    readable: watch::Receiver<Option<u64>>,
    range: Range<u64>,
) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
    stream::try_unfold((file, readable, range), |(file, mut readable, range)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let Some(there) = reaches(&mut readable, range.start).await else {
            return Err("the download failed".into());
        };
        let bytes = file.read(range.start..there.min(range.end)).await?;
        let rest = range.start + bytes.len() as u64..range.end;
        Ok(Some((Frame::data(bytes), (file, readable, rest))))
    })
}

/// The writer's handle to a download.
#[derive(Debug)]
pub(crate) struct Entry<'i> {
    incoming: &'i Incoming,
    name: Key,
    download: Arc<Download>,
    is_whole: bool,
}

impl Entry<'_> {
    /// Waits for a reader. Cancel safe.
    pub(crate) async fn wanted(entry: Option<&Self>) {
        match entry {
            Some(entry) => entry.download.wanted.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Returns whether there is a reader.
    pub(crate) fn is_read(&self) -> bool {
        self.download.readable.receiver_count() > 0
    }

    /// Makes the first `bytes` bytes of `file` readable.
    pub(crate) fn reached(&self, file: &Path, bytes: u64) {
        self.download.file.get_or_init(|| file.to_owned());
        self.download.readable.send_if_modified(|readable| readable.replace(bytes) != Some(bytes));
    }

    /// Marks the download as complete, with its final size.
    pub(crate) fn end(mut self, bytes: u64) {
        self.is_whole = true;
        self.download.readable.send_replace(Some(bytes));
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut open = self.incoming.lock();
        if open.get(&self.name).is_some_and(|open| Arc::ptr_eq(open, &self.download)) {
            open.remove(&self.name);
        }
        drop(open);
        if !self.is_whole {
            self.download.readable.send_replace(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use http::{Request, header};
    use http_body_util::BodyExt;

    use super::*;
    use crate::providers::{
        parts::{Validators, head_of},
        testing::key,
    };

    fn begin(incoming: &Incoming) -> Entry<'_> {
        let known = || Validators { size: 9, etag: "\"v\"".parse().unwrap(), modified: None };
        incoming.begin(&key("a"), move |request| Ok(head_of(request, known())))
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
            let mut file = tempfile::NamedTempFile::new().unwrap();
            let asked = ask(&[("range", "bytes=2-5")]);
            let (name, durable) = (key("a"), Durable::default());
            let mut respond = Box::pin(incoming.respond(&name, &asked, &durable));
            assert!(futures::poll!(&mut respond).is_pending());
            assert!(entry.is_read());
            file.write_all(b"abcd").unwrap();
            entry.reached(file.path(), 4);
            let response = respond.await.unwrap().unwrap();
            assert_eq!(response.headers()[header::CONTENT_RANGE], "bytes 2-5/9");
            assert_eq!(response.headers()[header::ETAG], "\"v\"");
            let mut body = response.into_body();
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "cd");
            if fails {
                drop(entry);
                assert!(body.collect().await.is_err());
            } else {
                file.write_all(b"efghi").unwrap();
                entry.end(9);
                assert_eq!(body.collect().await.unwrap().to_bytes(), "ef");
            }
            assert!(
                incoming.respond(&name, &asked, &durable).await.unwrap().is_none(),
                "it is not being fetched any more"
            );
        }
    }

    #[tokio::test]
    async fn parts_are_served_only_of_the_requested_version() {
        let incoming = Incoming::default();
        let entry = begin(&incoming);
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"abcdefghi").unwrap();
        entry.reached(file.path(), 9);
        for (fields, status, content) in [
            (&[][..], 200, "abcdefghi"),
            (&[("range", "bytes=-2")], 206, "hi"),
            (&[("range", "bytes=0-1"), ("if-range", "\"other\"")], 200, "abcdefghi"),
            (&[("range", "bytes=0-1,3-4")], 200, "abcdefghi"),
            (&[("range", "bytes=9-")], 416, ""),
            (&[("if-none-match", "\"v\"")], 304, ""),
            (&[("if-match", "\"other\"")], 412, ""),
        ] {
            let response = incoming.respond(&key("a"), &ask(fields), &Durable::default()).await.unwrap().unwrap();
            assert_eq!(response.status().as_u16(), status, "{fields:?}");
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), content, "{fields:?}");
        }
    }
}

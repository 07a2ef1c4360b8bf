//! Serves an object straight from the source, verified and filtered like a download that is stored.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{Response, header, request::Parts};

use super::{
    content::Content,
    head::{announced_head, head_of},
    manifest::Object,
    setup::Files,
};
use crate::{
    key::Key,
    provider::{
        Body, FileVersion, UpdateError,
        header_names::{BLOCK_MAP, DOCUMENT},
    },
    providers::parts::{CONDITIONS, Written, passed_through},
};

/// An object up to this size is read first, so that its errors keep their status and it has the same `ETag` as a stored copy.
/// A range that starts later is requested by itself.
const BUFFER_BYTES: u64 = 1 << 20;

impl Files {
    pub(super) async fn pass_through(&self, name: &Key, mut request: Parts) -> Result<Response<Body>, UpdateError> {
        let Content { metadata, mut representation, mut bytes } =
            self.source.read(name).await.map_err(|error| self.resolve(error, false))?;
        representation.headers.remove(BLOCK_MAP.as_str());
        let size = metadata.size;
        let accepts_ranges = representation.accepts_ranges;
        let mut object = Object::announced(name, metadata, representation);
        let is_buffered =
            size.is_some_and(|size| size <= BUFFER_BYTES) || object.headers.contains_key(DOCUMENT.as_str());
        let (response, mut range) = if is_buffered {
            let content = Bytes::from(bytes.try_collect::<Vec<_>>().await?.concat());
            Written { sha256: object.sha256, size: object.size, .. } = Written::of(&content);
            bytes = stream::iter([Ok(content)]).boxed();
            head_of(&request, &object)?
        } else if let Some(head) = announced_head(&request, &object, size)? {
            head
        } else if size.is_some() {
            // Ranges and dates need no tag, and none matches the placeholder.
            let mut head = head_of(&request, &object)?;
            head.0.headers_mut().remove(header::ETAG);
            head
        } else {
            for name in CONDITIONS.iter() {
                request.headers.remove(name);
            }
            announced_head(&request, &object, size)?.expect("the request has no conditions")
        };
        let mut size = if is_buffered { Some(object.size) } else { size };
        if let Some(late) = range.as_mut().filter(|range| accepts_ranges && range.start > BUFFER_BYTES)
            && let Some(version) = FileVersion::new(name.clone(), object.size, &object.validator)
            && let Ok(rest) = self.source.read_range(&version, late.clone()).await
        {
            bytes = rest;
            size = None;
            *late = 0..late.end - late.start;
        }
        Ok(passed_through((response, range), size, bytes))
    }
}

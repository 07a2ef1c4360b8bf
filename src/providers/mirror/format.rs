//! Rejects downloads without a digest that cannot be the requested file, such as an error page with status 200.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use url::Url;

use super::rewrite::{compute, invalid, json};
use crate::{
    provider::UpdateError,
    providers::{origin::error::host, parts::ByteStream},
};

/// The size limit of metadata that is checked but not rewritten.
pub(super) const TEXT_BYTES_MAX: usize = 16 << 20;
/// How much of a file is needed to recognize an HTML page.
const SNIFF_BYTES: usize = 512;
/// The extensions of the files in package repositories that may be HTML.
const PAGES: [&str; 3] = ["html", "htm", "xhtml"];

/// What the content at a path must be.
#[derive(Clone, Copy)]
pub(super) enum Format {
    Any,
    /// Anything but an HTML page.
    NotHtml,
    /// Small metadata that passes this check.
    Text(fn(&str) -> Result<(), String>),
}

impl Format {
    /// Allows HTML only for pages, and for names without an extension, such as directory listings.
    pub(super) fn by_extension(path: &str) -> Self {
        match path.rsplit_once('.') {
            Some((_, extension)) if !extension.contains('/') && !PAGES.contains(&extension) => Self::NotHtml,
            _ => Self::Any,
        }
    }

    /// Withholds a download until enough of it has passed the check. Meanwhile it yields empty chunks, as a sign of progress.
    pub(super) fn verify(self, url: Url, download: ByteStream<'static>) -> ByteStream<'static> {
        let needed = if matches!(self, Self::Text(_)) { TEXT_BYTES_MAX } else { SNIFF_BYTES };
        let once = |bytes: Bytes| stream::iter([Ok(bytes)]);
        let parts = stream::try_unfold(Some((url, download.fuse(), Vec::new())), move |state| async move {
            let Some((url, mut download, mut start)) = state else { return Ok::<_, UpdateError>(None) };
            if start.len() <= needed
                && let Some(chunk) = download.try_next().await?
            {
                start.extend_from_slice(&chunk);
                return Ok(Some((once(Bytes::new()).boxed(), Some((url, download, start)))));
            }
            let task = compute(start.len().min(needed), move || self.check(&url, &start).map(|()| start));
            let start = task.await.map_err(|error| UpdateError::Failed(error.to_string()))??;
            Ok(Some((once(start.into()).chain(download).boxed(), None)))
        });
        parts.try_flatten().boxed()
    }

    pub(super) fn check(self, url: &Url, bytes: &[u8]) -> Result<(), UpdateError> {
        match self {
            Self::NotHtml | Self::Text(_) if is_html(bytes) => {
                Err(UpdateError::Unavailable(format!("{} returned an HTML page instead of the file", host(url))))
            }
            Self::Any | Self::NotHtml => Ok(()),
            Self::Text(_) if bytes.len() > TEXT_BYTES_MAX => {
                Err(invalid(url, format!("it exceeds the limit of {} MiB", TEXT_BYTES_MAX >> 20)))
            }
            Self::Text(check) => {
                check(String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}')).map_err(|why| invalid(url, why))
            }
        }
    }
}

/// Checks that `text` is a JSON object with this field.
pub(super) fn json_with(text: &str, field: &str) -> Result<(), String> {
    json::<Value>(text)?.get(field).map(drop).ok_or_else(|| format!("the JSON has no `{field}`"))
}

/// Goes by the first tag, because servers label files wrongly in both directions.
fn is_html(bytes: &[u8]) -> bool {
    const TAGS: [&str; 10] =
        ["!doctype html", "html", "head", "body", "title", "meta", "script", "h1", "div", "center"];
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(SNIFF_BYTES)]).to_ascii_lowercase();
    let mut rest = start.trim_start_matches('\u{feff}').trim_start();
    while let Some((_, after)) =
        [("<?", "?>"), ("<!--", "-->")].iter().find_map(|(open, close)| rest.strip_prefix(open)?.split_once(close))
    {
        rest = after.trim_start();
    }
    let mut ends = TAGS.iter().filter_map(|tag| rest.strip_prefix('<')?.strip_prefix(tag));
    ends.any(|end| end.starts_with(|next: char| next == '>' || next.is_ascii_whitespace()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn html_is_told_from_other_markup() {
        for page in ["\u{feff}\n<!DOCTYPE HTML>", "<?xml version='1.0'?> <!-- a --><html lang=en>", "<h1>Down</h1>"] {
            assert!(is_html(page.as_bytes()), "{page}");
        }
        for file in ["", "<project>", "<metadata>", "<!-- <html> --><project>", "PK<html>"] {
            assert!(!is_html(file.as_bytes()), "{file}");
        }
    }
}

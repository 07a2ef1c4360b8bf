//! Rejects downloads without a digest that cannot be the requested file, such as an error page with status 200.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use url::Url;

use super::{
    rewrite::{invalid, json},
    spool::{Spooler, unprocessed},
};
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

    /// Withholds a download until all of it has passed the check. Until then it yields empty chunks, as a sign of progress.
    pub(super) fn verify_whole(
        self,
        url: Url,
        download: ByteStream<'static>,
        spooler: &Spooler,
    ) -> ByteStream<'static> {
        let parser = spooler.clone();
        let source = url.clone();
        let refuse = move |reason| invalid(&source, reason);
        spooler.process(download, TEXT_BYTES_MAX, refuse, move |spool| {
            Box::pin(async move {
                let check = parser.parse(spool.clone(), 1, move |bytes| self.check(&url, &bytes));
                let (checked, _) = check.await.map_err(unprocessed)?;
                checked.map(|()| spool.into_chunks().map_err(unprocessed).boxed())
            })
        })
    }

    pub(super) fn check(self, url: &Url, bytes: &[u8]) -> Result<(), UpdateError> {
        match self {
            Self::NotHtml | Self::Text(_) if is_html(bytes) => {
                Err(UpdateError::Unavailable(format!("{} returned an HTML page instead of the file", host(url))))
            }
            Self::Any | Self::NotHtml => Ok(()),
            Self::Text(check) => {
                check(String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}')).map_err(|why| invalid(url, why))
            }
        }
    }
}

/// Withholds a download until its start shows that it is no HTML page. Until then it yields empty chunks, as a sign of progress.
pub(super) fn refuse_html(url: Url, download: ByteStream<'static>) -> ByteStream<'static> {
    let once = |bytes: Bytes| stream::iter([Ok(bytes)]);
    let parts = stream::try_unfold(Some((url, download.fuse(), Vec::new())), move |state| async move {
        let Some((url, mut download, mut start)) = state else { return Ok::<_, UpdateError>(None) };
        if start.len() <= SNIFF_BYTES
            && let Some(chunk) = download.try_next().await?
        {
            start.extend_from_slice(&chunk);
            return Ok(Some((once(Bytes::new()).boxed(), Some((url, download, start)))));
        }
        Format::NotHtml.check(&url, &start)?;
        Ok(Some((once(start.into()).chain(download).boxed(), None)))
    });
    parts.try_flatten().boxed()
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

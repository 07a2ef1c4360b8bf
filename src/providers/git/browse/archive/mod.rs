//! `archive/REV.tar.gz` and `archive/REV.zip`: reproducible archives.
//!
//! ```text
//!   git archive --format=tar --> gzip, or conversion to zip --> pack cache --> clients
//! ```
//!
//! git's tar format is stable, but its compression depends on its version and zlib's, and its zip dates on the time zone.
//! So the node does that part. Users pin checksums of the result: a change to its bytes is a breaking change.

mod compress;
mod entries;
mod zip;

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use headers::{ETag, HeaderMapExt};
use http::{HeaderValue, Response, StatusCode, header};
use sha2::{Digest, Sha256};
use tokio::{io::AsyncBufReadExt, sync::mpsc, task::spawn_blocking, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::SyncIoBridge;

use super::{
    command::{CHUNK_BYTES, Command},
    error::{BrowseError, Result},
    query::{Query, encode},
    refs::{PREFIXES, TAGS},
    repo::{Location, Repo, streamed},
    response::{etag_of, text, typed},
};
use crate::{
    key::Key,
    provider::Body,
    providers::{
        git::{
            protocol::{
                object::ObjectId,
                references::{PACKED_HEADER, References},
            },
            serve::pack_cache::Reader,
        },
        parts::{Validators, head_of},
    },
};

/// Part of the `ETag`. It must change if the bytes ever do, or a resumed download would mix two encodings.
const ENCODING_VERSION: u32 = 1;
/// How long a response waits for the archive's length, without which it cannot fail over midway. It is below the
/// hedge delay of requests with affinity, or a second holder would build the archive too.
const LENGTH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an archive is built for a range request, even after that request has timed out.
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
enum Format {
    TarGz,
    Zip,
}

impl Format {
    fn extension(self) -> &'static str {
        match self {
            Self::TarGz => ".tar.gz",
            Self::Zip => ".zip",
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::TarGz => "application/gzip",
            Self::Zip => "application/zip",
        }
    }
}

pub(super) struct Options {
    format: Format,
    paths: Vec<Vec<u8>>,
    style: Style,
    pub(super) export_subst: bool,
}

/// The form of the URL, which determines the name of the top directory.
enum Style {
    /// `-/archive/REV`, or GitLab's `-/archive/REV/NAME`.
    Own,
    /// `archive/REV` or `archive/REV/NAME`.
    GitHub,
    /// `tarball/REV` or `zipball/REV`.
    Legacy,
}

impl Options {
    /// Parses the options, and removes the extension from `target`.
    pub(super) fn parse(
        route: &str,
        target: &mut Vec<u8>,
        query: &mut Query<'_>,
        is_github_style: bool,
    ) -> Result<Self> {
        let (format, style) = match route {
            "tarball" => (Format::TarGz, Style::Legacy),
            "zipball" => (Format::Zip, Style::Legacy),
            _ => {
                let format = [Format::TarGz, Format::Zip]
                    .into_iter()
                    .find(|format| target.ends_with(format.extension().as_bytes()));
                let format = format
                    .ok_or_else(|| BrowseError::Invalid("expected archive/REV.tar.gz or archive/REV.zip".to_owned()))?;
                target.truncate(target.len() - format.extension().len());
                (format, if is_github_style { Style::GitHub } else { Style::Own })
            }
        };
        Ok(Self { format, paths: query.paths()?, style, export_subst: false })
    }
}

fn top_directory(key: &Key, at: &Location, style: &Style) -> Result<String> {
    let components = Vec::from_iter(key.components());
    let commit = at.commit;
    let name = components[components.len() - 1];
    let reference = at.reference.as_deref();
    let revision = |spell: fn(&[u8]) -> String, reference: Option<&[u8]>| {
        format!("{name}-{}", reference.map_or_else(|| commit.to_string(), spell))
    };
    match style {
        Style::Own if at.path.is_empty() => Ok(format!("{name}-{commit}")),
        Style::Legacy if at.path.is_empty() => {
            Ok(format!("{}-{:.7}", components[components.len().saturating_sub(2)..].join("-"), commit.to_string()))
        }
        Style::GitHub if !at.path.contains(&b'/') => {
            Ok(revision(github_version, reference.filter(|name| *name != b"HEAD")))
        }
        Style::Own if !at.path.contains(&b'/') => {
            let usual = revision(|reference| text(short_name(reference)).replace('/', "-"), reference);
            Ok(if usual.as_bytes() == at.path { usual } else { format!("{usual}-{commit}") })
        }
        _ => Err(BrowseError::NoRevision(format!("unexpected `{}` after the revision", text(&at.path)))),
    }
}

pub(super) async fn respond(
    repo: &Arc<Repo>,
    references: &References,
    at: &Location,
    options: Options,
) -> Result<Response<Body>> {
    let Options { format, paths, style, export_subst } = options;
    for path in &paths {
        repo.entry(at.commit, path).await?;
    }
    let directory = top_directory(&repo.key, at, &style)?;
    let tags = export_subst.then(|| {
        let mut packed = PACKED_HEADER.to_vec();
        for tag in references.below(TAGS) {
            tag.write(&mut packed);
        }
        packed.into()
    });
    let disposition = format!("attachment; filename=\"{}{}\"", encode(directory.as_bytes()), format.extension());
    let mut response =
        Archive { repo: repo.clone(), commit: at.commit, directory, format, paths, tags }.respond().await?;
    if response.status().is_success() {
        let disposition = HeaderValue::try_from(disposition).expect("the name is percent-encoded");
        response.headers_mut().insert(header::CONTENT_DISPOSITION, disposition);
    }
    Ok(typed(response, format.media_type()))
}

/// Spells a reference as GitHub does in the name of the top directory, which build files hard-code.
fn github_version(reference: &[u8]) -> String {
    let name = match reference.strip_prefix(TAGS) {
        Some([b'v', version @ ..]) if version.first().is_some_and(u8::is_ascii_digit) => version,
        _ => short_name(reference),
    };
    text(name).replace(['/', '+'], "-")
}

fn short_name(reference: &[u8]) -> &[u8] {
    PREFIXES.iter().rev().find_map(|prefix| reference.strip_prefix(*prefix)).unwrap_or(reference)
}

/// Everything that determines the bytes of an archive.
#[derive(Clone)]
struct Archive {
    repo: Arc<Repo>,
    commit: ObjectId,
    directory: String,
    format: Format,
    paths: Vec<Vec<u8>>,
    tags: Option<Bytes>,
}

impl Archive {
    async fn respond(&self) -> Result<Response<Body>> {
        let request = &self.repo.request;
        let head = |size| head_of(request, Validators { size, etag: self.etag(), modified: None });
        // Preconditions do not depend on the size, so they need no archive.
        let (response, _) = head(u64::MAX);
        let is_range = match response.status() {
            StatusCode::NOT_MODIFIED | StatusCode::PRECONDITION_FAILED => return Ok(response),
            status => status != StatusCode::OK,
        };
        let mut reader = self.reader();
        let size = if is_range {
            // An archive that does not fit into the cache is built twice.
            let measured = tokio::spawn(timeout(BUILD_TIMEOUT, reader.measure())).await.map_err(io::Error::other)?;
            reader = self.reader();
            measured
        } else {
            timeout(LENGTH_TIMEOUT, reader.final_length()).await
        };
        let Some(size) = size.unwrap_or(Ok(None))? else { return Ok(reader.response().await?) };
        let (mut response, range) = head(size);
        if let Some(range) = range {
            let content = reader.range(range).await?;
            if !content.status().is_success() {
                return Ok(content);
            }
            *response.body_mut() = content.into_body();
        }
        Ok(response)
    }

    fn name(&self) -> String {
        let Self { commit, directory, format, paths, .. } = self;
        let tags = self.tags.as_ref().map(|tags| format!(" {}", hex::encode(Sha256::digest(tags)))).unwrap_or_default();
        format!(
            "archive {ENCODING_VERSION} {commit} {directory}{} {}{tags}",
            format.extension(),
            encode(&paths.join(&0))
        )
    }

    fn etag(&self) -> ETag {
        etag_of(self.name().as_bytes())
    }

    fn reader(&self) -> Reader {
        self.repo.share(&self.name(), self.clone().build())
    }

    /// Starts git and the compression. Dropping the response stops both.
    async fn build(self) -> Result<Response<Body>> {
        let Self { commit, format, .. } = self;
        let mut command = Command::new(["archive", "--format=tar", &format!("--prefix={}/", self.directory)], commit);
        command.tags.clone_from(&self.tags);
        let (mut job, mut stdout) = self.repo.start(command.paths(&self.paths)).await?;
        if stdout.fill_buf().await?.is_empty() {
            return job.finish().await.and(Err(BrowseError::suspect("git archive wrote nothing")));
        }
        let tar = SyncIoBridge::new(stdout);
        let (sender, chunks) = mpsc::channel(2);
        let compression = spawn_blocking(move || {
            let mut output = BufWriter::with_capacity(CHUNK_BYTES, ChannelWriter(sender));
            match format {
                Format::TarGz => compress::gzip(tar, &mut output)?,
                Format::Zip => zip::from_tar(tar, &mut output, &commit.to_string())?,
            }
            output.flush()
        });
        let end = stream::once(async move {
            compression.await.map_err(io::Error::other)??;
            job.finish().await.map(|()| Bytes::new())
        });
        let mut response = Response::new(streamed(ReceiverStream::new(chunks).map(Ok).chain(end)));
        response.headers_mut().typed_insert(self.etag());
        Ok(response)
    }
}

/// Passes chunks from a blocking thread to a response body.
struct ChannelWriter(mpsc::Sender<Bytes>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

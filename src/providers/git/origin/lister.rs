//! Lists the references of a remote, with the cheapest method that it supports.
//!
//! | remote | some references | all references |
//! | --- | --- | --- |
//! | smart HTTP | one `ls-refs` request | one request in protocol version 0 |
//! | ssh, local | `ls-refs` through `git upload-pack` | `git ls-remote` |
//! | others, or if that fails | `git ls-remote` | `git ls-remote` |
//!
//! A listing takes about 65 bytes for each reference.

use std::{sync::MutexGuard, time::Duration};

use futures::TryStreamExt;
use http::Response;
use tokio::time::{Instant, timeout};
use url::Url;

use super::{
    client::OriginClient,
    discovery::{INFO_REFS, is_smart},
    template::Remote,
};
use crate::{
    provider::{Body, Scope, UpdateError},
    providers::{
        git::{
            process::{program::Program, stderr::http_status, tools::Run},
            protocol::{
                advertisement::{AdvertisementParser, Stage},
                capabilities::{Capabilities, Protocol},
                listing::ListingBuilder,
                ls_refs,
                object::Format,
                ref_filter::RefFilter,
                references::References,
            },
        },
        origin::{
            client::chunks,
            error::{OriginError, may_depend_on_client, successful},
        },
    },
    util::ttl_map::TtlMap,
};

/// How long a listing may pause once it has started.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the protocol version of an origin is remembered.
const PROTOCOL_TTL: Duration = Duration::from_secs(600);

/// One listing of an origin.
pub(crate) struct Lister<'a> {
    pub(crate) origin: &'a OriginClient,
    pub(crate) remote: &'a Remote,
    pub(crate) filter: &'a RefFilter,
    pub(crate) scope: &'a Scope,
    /// A guess. A wrong one costs another request.
    pub(crate) format: Format,
    /// Is called with each name as it arrives.
    pub(crate) on_name: &'a (dyn Fn(&[u8]) + Sync),
}

impl Lister<'_> {
    pub(crate) async fn list(&self) -> Result<References, UpdateError> {
        match self.without_ls_remote().await {
            Ok(Some(listed)) => Ok(listed),
            Ok(None) => self.with_ls_remote().await,
            // git knows more kinds of proxies, ciphers and certificates.
            Err(UpdateError::Unavailable(own)) if may_depend_on_client(&own) => match self.with_ls_remote().await {
                Err(UpdateError::Unavailable(reason)) if http_status(&reason).is_none() => {
                    Err(UpdateError::Unavailable(own))
                }
                result => result,
            },
            Err(error) => Err(error),
        }
    }

    async fn without_ls_remote(&self) -> Result<Option<References>, UpdateError> {
        match (self.remote.scheme.is_http(), self.scope.is_all()) {
            (true, true) => self.advertised(self.origin.discover(self.remote).await?).await,
            (true, false) => self.over_http().await,
            (false, false) => self.over_pipe().await,
            (false, true) => Ok(None),
        }
    }

    async fn with_ls_remote(&self) -> Result<References, UpdateError> {
        let Self { origin, remote, .. } = self;
        let run = origin.program.to_remote(LS_REMOTE.into_iter().chain([&*remote.url]), remote);
        let listed = ls_remote(&origin.program, run, self.builder(), self.on_name).await?;
        if listed.format().is_none() {
            origin.confirm_repository(remote).await?;
        }
        Ok(listed)
    }

    /// Lists in version 0. Returns `None` unless the origin is a smart HTTP server.
    pub(crate) async fn with_capabilities(&self) -> Result<Option<(References, Capabilities)>, UpdateError> {
        let response = successful(self.origin.discover(self.remote).await?)?;
        let mut parser = AdvertisementParser::default();
        let listed = if is_smart(&response) { self.read(response, &mut parser).await? } else { None };
        Ok(listed.map(|listed| (listed, parser.capabilities)))
    }

    /// Lists with `ls-refs`, unless the server lacks it. Returns `None` if git has to do it.
    pub(crate) async fn over_http(&self) -> Result<Option<References>, UpdateError> {
        let Self { origin, remote, .. } = self;
        // HTTP is stateless, so the handshake can be skipped. Without it, an empty response proves nothing.
        let has_ls_refs = self.protocols().get(&remote.origin, Instant::now()).copied();
        if has_ls_refs != Some(false) {
            match self.ls_refs(&remote.url, self.format).await {
                Ok(Some(listed)) if listed.format().is_some() => {
                    self.protocols().insert(remote.origin.clone(), true, Instant::now(), PROTOCOL_TTL);
                    return Ok(Some(listed));
                }
                // The request may have crashed an older server.
                Err(UpdateError::Unavailable(_)) if has_ls_refs.is_none() => {}
                result => {
                    result?;
                }
            }
        }
        self.advertised(origin.handshake(remote).await?).await
    }

    /// Reads the response to `GET info/refs`.
    async fn advertised(&self, (url, response): (Url, Response<Body>)) -> Result<Option<References>, UpdateError> {
        let response = successful((url.clone(), response))?;
        let mut parser = AdvertisementParser::default();
        let listed = if is_smart(&response) { self.read(response, &mut parser).await? } else { None };
        if let Some((format, url)) = parser.version_2().zip(url.as_str().strip_suffix(INFO_REFS)) {
            return self.ls_refs(url, format).await;
        }
        if listed.is_some() && !self.scope.is_all() {
            self.protocols().insert(self.remote.origin.clone(), false, Instant::now(), PROTOCOL_TTL);
        }
        Ok(listed)
    }

    async fn ls_refs(&self, repository: &str, format: Format) -> Result<Option<References>, UpdateError> {
        let (url, response) =
            self.origin.post(self.remote, repository, Protocol::V2, ls_refs::request(self.scope, format)).await?;
        match response.status().as_u16() {
            200 => self.read(response, &mut AdvertisementParser::without_preface()).await,
            401 | 429 | 502.. => Err(OriginError::from_response(&url, response.status(), response.headers()).into()),
            _ => Ok(None),
        }
    }

    /// Returns `None` if the body is not a complete listing.
    async fn read(
        &self,
        response: Response<Body>,
        parser: &mut AdvertisementParser,
    ) -> Result<Option<References>, UpdateError> {
        let mut body = chunks(response.into_body());
        let mut builder = self.builder();
        let mut stage = Stage::Start;
        let stalled = |_| UpdateError::Unavailable("the origin's reference listing has stalled".to_owned());
        loop {
            let chunk = match stage {
                Stage::References | Stage::Complete => {
                    timeout(IDLE_TIMEOUT, body.try_next()).await.map_err(stalled)??
                }
                // An older server may abort its response to a command that it does not know.
                _ => body.try_next().await.unwrap_or_default(),
            };
            let Some(chunk) = chunk else { return Ok((stage == Stage::Complete).then(|| builder.finish())) };
            let Ok(reached) = parser.push(&chunk, |line| add_line(&mut builder, line, self.on_name)) else {
                return Ok(None);
            };
            stage = reached;
            check_size(&builder)?;
        }
    }

    /// An older server sends all references before it rejects the command.
    async fn over_pipe(&self) -> Result<Option<References>, UpdateError> {
        let program = &self.origin.program;
        let mut run = program.at_remote(self.remote, "git-upload-pack", "")?;
        run.set("GIT_PROTOCOL", "version=2");
        let mut parser = AdvertisementParser::without_preface();
        let mut builder = self.builder();
        let mut stage = Ok(Stage::Start);
        let on_output = |chunk: &[u8]| {
            if stage.is_ok() {
                stage = parser.push(chunk, |line| add_line(&mut builder, line, self.on_name));
            }
        };
        program.pipe(run, ls_refs::request(self.scope, self.format), on_output).await?;
        check_size(&builder)?;
        Ok((stage == Ok(Stage::Complete)).then(|| builder.finish()))
    }

    fn builder(&self) -> ListingBuilder<'_> {
        ListingBuilder::new(self.scope, Some(self.filter))
    }

    fn protocols(&self) -> MutexGuard<'_, TtlMap<String, bool, Instant>> {
        self.origin.has_ls_refs.lock().expect("no panic under this lock")
    }
}

/// The `--git-dir` keeps git from reading the configuration of a repository around the working directory.
pub(crate) const LS_REMOTE: [&str; 5] = ["--git-dir", "/dev/null", "ls-remote", "--symref", "--"];

/// Runs [`LS_REMOTE`].
pub(crate) async fn ls_remote(
    program: &Program,
    run: Run,
    mut builder: ListingBuilder<'_>,
    on_name: &(dyn Fn(&[u8]) + Sync),
) -> Result<References, UpdateError> {
    program.run_streaming(run, |line| add_line(&mut builder, line, on_name)).await?.checked()?;
    check_size(&builder).map(|()| builder.finish())
}

/// Adds a line to the listing, and reports the reference that it names.
fn add_line(builder: &mut ListingBuilder<'_>, line: &[u8], on_name: &dyn Fn(&[u8])) {
    if let Some(name) = builder.push(line) {
        on_name(name);
    }
}

fn check_size(builder: &ListingBuilder<'_>) -> Result<(), UpdateError> {
    if builder.is_full() {
        return Err(UpdateError::Unavailable(
            "the reference listing exceeds the memory limit; use --git-exclude-refs".to_owned(),
        ));
    }
    Ok(())
}

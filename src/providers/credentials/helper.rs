//! Runs git's credential helpers for web origins, and reuses their results.

use std::{collections::BTreeMap, process::Stdio, time::Duration};

use http::HeaderValue;
use tokio::{
    io::AsyncWriteExt,
    process::Command,
    sync::Mutex,
    time::{Instant, timeout},
};
use url::{Position, Url};

use super::entry::basic;
use crate::provider::UpdateError;

/// An install makes hundreds of requests, and helpers often issue short-lived tokens.
const TTL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The last result for each helper and host. Helpers run one at a time.
#[derive(Default)]
pub(super) struct Helpers(Mutex<BTreeMap<(String, String), (HeaderValue, Instant)>>);

impl Helpers {
    pub(super) async fn authorization(&self, helper: String, url: &Url) -> Result<HeaderValue, UpdateError> {
        let call = (helper, request(url));
        let mut results = self.0.lock().await;
        results.retain(|_, (_, at)| at.elapsed() < TTL);
        if let Some((value, _)) = results.get(&call) {
            return Ok(value.clone());
        }
        let output = timeout(TIMEOUT, fill(&call.0, &call.1)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let failed = |error| UpdateError::Unavailable(format!("cannot run git for a credential helper: {error}"));
        let value = parse(&output.map_err(failed)?, url)?;
        results.insert(call, (value.clone(), Instant::now()));
        Ok(value)
    }
}

/// Returns the input of `git credential fill`.
pub(crate) fn request(url: &Url) -> String {
    format!("protocol={}\nhost={}\n\n", url.scheme(), &url[Position::BeforeHost..Position::AfterPort])
}

/// Converts its output to an `Authorization` value.
pub(crate) fn parse(output: &str, url: &Url) -> Result<HeaderValue, UpdateError> {
    let attribute = |name: &str| output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let value =
        attribute("password").and_then(|password| basic(attribute("username").unwrap_or_default(), password).ok());
    let host = url.host_str().unwrap_or_default();
    value.ok_or_else(|| UpdateError::Unavailable(format!("the credential helper returned no credentials for {host}")))
}

async fn fill(helper: &str, request: &str) -> std::io::Result<String> {
    let mut command = Command::new("git");
    // The helper may contain a secret, so it is no argument. The empty value disables all other helpers.
    command.args(["-c", "credential.helper=", "--config-env=credential.helper=DATAD_HELPER", "credential", "fill"]);
    command.envs([("DATAD_HELPER", helper), ("GIT_TERMINAL_PROMPT", "0"), ("GIT_ASKPASS", "")]).kill_on_drop(true);
    let mut git = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    git.stdin.take().expect("it is piped").write_all(request.as_bytes()).await?;
    Ok(String::from_utf8_lossy(&git.wait_with_output().await?.stdout).into_owned())
}

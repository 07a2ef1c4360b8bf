//! One run of a credential helper: its input and output (git-credential(1)).

use std::{
    io,
    process::Stdio,
    time::{Duration, SystemTime},
};

use http::HeaderValue;
use tokio::{io::AsyncWriteExt, process::Command};
use url::{Position, Url};

use crate::{provider::UpdateError, providers::credentials::entry::basic};

const LIFETIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Passes a helper's output on, and its expiry to stderr, because git before 2.40 drops that.
const FILTER: &str = r#"while IFS= read -r line || [ -n "$line" ]; do
    case $line in password_expiry_utc=*) printf '%s\n' "$line" >&2 ;; *) printf '%s\n' "$line" ;; esac
done"#;

/// A helper, and the server that it is asked about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Call {
    helper: String,
    protocol: String,
    host: String,
}

/// What `git credential fill` has printed.
pub(crate) struct Output {
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Call {
    pub(crate) fn new(helper: String, url: &Url) -> Self {
        let host = url[Position::BeforeHost..Position::AfterPort].to_owned();
        Self { helper, protocol: url.scheme().to_owned(), host }
    }

    /// Returns the value for `credential.helper`. The helper's own messages are dropped, because they may contain secrets.
    pub(crate) fn setting(&self) -> String {
        let command = match self.helper.strip_prefix('!') {
            Some(script) => script.to_owned(),
            None if self.helper.starts_with('/') => self.helper.clone(),
            None => format!("git credential-{}", self.helper),
        };
        format!("!{{ ( {command} get\n) 2>/dev/null || echo \"failed=$?\" >&2; }} | {FILTER}; :")
    }

    pub(crate) fn input(&self) -> String {
        format!("protocol={}\nhost={}\n\n", self.protocol, self.host)
    }

    /// Returns the `Authorization` value in `output`, and how long it is valid.
    pub(super) fn parse(&self, output: &Output) -> Result<(HeaderValue, Option<Duration>), UpdateError> {
        let lines = output.stdout.lines().chain(output.stderr.lines());
        let attribute = |name: &str| lines.clone().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let number = |name| attribute(name)?.parse::<u64>().ok().filter(|number| *number > 0);
        let user = attribute("username").unwrap_or_default();
        let Some(value) = attribute("password").and_then(|password| basic(user, password).ok()) else {
            let status = number("failed").map(|status| format!("exited with status {status} and "));
            return Err(self.failure(&format!("{}returned no credentials", status.unwrap_or_default())));
        };
        let Some(expiry) = number("password_expiry_utc").map(Duration::from_secs) else { return Ok((value, None)) };
        #[expect(clippy::disallowed_methods, reason = "the helper states a time of the real clock")]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let lifetime = expiry.checked_sub(now).ok_or_else(|| self.failure("returned an expired password"))?;
        Ok((value, Some(lifetime.min(LIFETIME_MAX))))
    }

    pub(super) fn failure(&self, what: &str) -> UpdateError {
        UpdateError::Unavailable(format!("the credential helper {what} for {}", self.host))
    }
}

/// Runs a helper with the node's environment.
pub(crate) async fn fill(call: Call) -> Result<Output, UpdateError> {
    let failed =
        |error: io::Error| UpdateError::Unavailable(format!("cannot run git for a credential helper: {error}"));
    let mut command = Command::new("git");
    // The helper may contain a secret, so it is no argument. The empty value disables all other helpers.
    command.args(["-c", "credential.helper=", "--config-env=credential.helper=DATAD_HELPER", "credential", "fill"]);
    command.envs([("DATAD_HELPER", &*call.setting()), ("GIT_TERMINAL_PROMPT", "0"), ("GIT_ASKPASS", "")]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut git = command.spawn().map_err(failed)?;
    git.stdin.take().expect("it is piped").write_all(call.input().as_bytes()).await.map_err(failed)?;
    let output = git.wait_with_output().await.map_err(failed)?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Ok(Output { stdout: text(&output.stdout), stderr: text(&output.stderr) })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(script: &str) -> Result<(HeaderValue, Option<Duration>), UpdateError> {
        let call = Call::new(format!("!f() {{ {script}; }}; f"), &"https://h.example".parse().unwrap());
        call.parse(&fill(call.clone()).await?)
    }

    #[tokio::test]
    async fn the_expiry_and_the_exit_status_get_past_git() {
        let login = "test $1 = get && grep -q host=h.example && echo username=u && echo password=p";
        assert_eq!(run(login).await.unwrap(), (HeaderValue::from_static("Basic dTpw"), None));
        assert_eq!(
            run(&format!("{login}; printf password_expiry_utc=99999999999")).await.unwrap().1,
            Some(LIFETIME_MAX)
        );
        assert!(run(&format!("{login}; echo password_expiry_utc=1")).await.is_err());
        let error = run("echo canary >&2; exit 3").await.unwrap_err().to_string();
        assert!(error.contains("status 3") && !error.contains("canary"), "{error}");
    }
}

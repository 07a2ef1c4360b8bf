//! Builds the ssh command for git. Keys, known hosts and proxies come from ssh's own configuration. Pure.
//!
//! Each command opens a connection, unless that configuration shares one with `ControlMaster`. Commands beyond the server's
//! `MaxSessions` then still open their own.

use std::{ffi::OsString, path::Path};

use percent_encoding::percent_decode_str;
use url::Url;

use crate::providers::git::origin::template::{Remote, Scheme};

/// Never prompt, connect only to known hosts, and disconnect after a minute of silence.
const OPTIONS: &str = "-o BatchMode=yes -o StrictHostKeyChecking=yes -o ConnectTimeout=20 -o ServerAliveInterval=20";

/// The program `ssh` and its configuration.
#[derive(Debug, Clone)]
pub(crate) struct Ssh(OsString);

impl Ssh {
    /// Uses `config`, if given, instead of the user's and the system's configuration.
    pub(crate) fn new(config: Option<&Path>) -> Self {
        let mut command = OsString::from("ssh");
        if let Some(config) = config {
            command.push(" -F ");
            command.push(quoted(&config.to_string_lossy()));
        }
        command.push(" ");
        command.push(OPTIONS);
        Self(command)
    }

    /// Returns the shell command that runs `SERVICE PATH ARGUMENT` at `remote`, as git would.
    pub(crate) fn service(&self, remote: &Remote, url: &Url, service: &str, argument: &str) -> OsString {
        let path = percent_decode_str(url.path()).decode_utf8_lossy();
        let path = if path.starts_with("/~") { &path[1..] } else { &path };
        let line = format!("{service} {} {argument}", quoted(path));
        if remote.scheme != Scheme::Ssh {
            return line.into();
        }
        let port = url.port().map(|port| format!(" -p {port}")).unwrap_or_default();
        let login = format!("{}@{}", url.username(), url.host_str().unwrap_or_default().trim_matches(['[', ']']));
        let mut command = self.command(remote);
        command.push(format!(" -o SendEnv=GIT_PROTOCOL{port} -- {} {}", quoted(&login), quoted(line.trim_end())));
        command
    }

    /// Returns the shell command for `remote`.
    pub(crate) fn command(&self, remote: &Remote) -> OsString {
        let mut command = self.0.clone();
        let url = Url::parse(&remote.url).ok();
        if let (Some(address), Some(host)) = (remote.addresses.first(), url.as_ref().and_then(Url::host_str)) {
            // Connect to the pinned address, but verify the key of the named host.
            command.push(format!(" -o HostName={} -o HostKeyAlias={}", address.ip(), quoted(host)));
        }
        command
    }
}

/// Quotes `text` for a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::git::origin::template::Scheme;

    #[test]
    fn a_name_is_one_word_and_an_address_that_was_checked_is_used() {
        let mut remote = Remote {
            url: "ssh://git@git.example/a".to_owned(),
            origin: String::new(),
            authorization: None,
            scheme: Scheme::Ssh,
            addresses: Vec::new(),
            proxied: true,
            host_from_key: false,
            priority: crate::providers::programs::Priority::Normal,
        };
        let ssh = Ssh::new(Some(Path::new("/etc/it's here")));
        assert_eq!(ssh.command(&remote), *format!(r"ssh -F '/etc/it'\''s here' {OPTIONS}"));
        remote.addresses = vec!["192.0.2.7:22".parse().unwrap()];
        let expected = format!("ssh {OPTIONS} -o HostName=192.0.2.7 -o HostKeyAlias='git.example'");
        assert_eq!(Ssh::new(None).command(&remote), *expected);
    }
}

//! Credentials for origins, by host.
//!
//! A secret is sent only to its own host. It is never part of a URL, because URLs end up in arguments, errors and logs.
//! Messages from other programs are [`scrub`]bed before they are forwarded.

mod entry;
pub(crate) mod helper;
mod netrc;
mod parser;

use std::{
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

use arc_swap::ArcSwap;
use http::HeaderValue;
use percent_encoding::percent_decode_str;
use url::Url;

pub(crate) use self::entry::{Secret, basic};
use self::{entry::Entry, parser::Parser};
use crate::{provider::UpdateError, providers::origin::tls::OriginCa, syntax::lines::ParseError};

/// Credentials for origins, by host, and private CAs to trust. Empty by default.
///
/// Clones share them, so that a program can [replace](OriginCredentials::replace) those of a running provider.
///
/// ```
/// let text = "# of the operator\ngit.example:8443 reader the password\ngithub.com helper store --file=/etc/git-credentials";
/// datad_gossip::providers::OriginCredentials::parse(text).unwrap();
/// datad_gossip::providers::OriginCredentials::parse("machine git.example login reader password secret").unwrap();
/// ```
#[derive(Clone, Default)]
pub struct OriginCredentials {
    entries: Arc<ArcSwap<Vec<Entry>>>,
    pub(crate) helpers: Arc<helper::Helpers>,
    ca: OriginCa,
    /// The `default` entry of a netrc file.
    default: Option<Secret>,
    warnings: Vec<String>,
}

// The async locks of `helpers` would take these traits from every public configuration type. A panic leaves only whole entries.
impl UnwindSafe for OriginCredentials {}
impl RefUnwindSafe for OriginCredentials {}

/// Invalid credentials. The message gives the line number, never the content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid origin credentials: {0}")]
pub struct CredentialsError(String);

impl OriginCredentials {
    /// Parses lines of `HOST USER PASSWORD`, `HOST helper COMMAND` or `HOST app ID FILE`, or a netrc file (`machine
    /// HOST login USER password PASSWORD`). A host without a port matches every port. `COMMAND` is a value for git's
    /// `credential.helper`. `ID` and `FILE` are a GitHub App's ID and private key, which is read immediately. Apps
    /// apply to git only. `HOST bearer: TOKEN` sends a bearer token, and `HOST authorization: VALUE` any other
    /// `Authorization` header. Lines that begin with `#` are comments. `PASSWORD` is the rest of its line, verbatim.
    ///
    /// # Errors
    /// A line has none of these forms.
    pub fn parse(text: &str) -> Result<Self, CredentialsError> {
        let describe = |error: &ParseError| format!("line {}: {}", error.line, error.what);
        let parser = Parser::run(text).map_err(|error| CredentialsError(describe(&error)))?;
        Ok(Self {
            entries: Arc::new(ArcSwap::from_pointee(parser.entries)),
            helpers: Arc::default(),
            ca: OriginCa::default(),
            default: parser.default,
            warnings: parser.warnings.iter().map(describe).collect(),
        })
    }

    /// Returns a message for each line that is valid but probably a mistake. No message contains a secret.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Applies the `default` entry of a netrc file to those of `hosts` that have no entry of their own. It goes to no other
    /// host, because a client that can name a host in a key could collect it.
    #[must_use]
    pub fn with_default_for(mut self, hosts: impl IntoIterator<Item = String>) -> Self {
        let Some(secret) = &self.default else { return self };
        let mut entries: Vec<_> = hosts.into_iter().filter_map(|host| Entry::new(&host, secret.clone()).ok()).collect();
        if entries.is_empty() {
            self.warnings.push("`default` is unused: it applies only to hosts that the settings name".to_owned());
        }
        let explicit = self.entries.load_full();
        entries.retain(|entry| !explicit.iter().any(|own| own.matches(&entry.host, entry.port)));
        entries.extend(explicit.iter().cloned());
        self.entries.store(entries.into());
        self
    }

    /// Trusts these PEM certificates for HTTPS origins, in addition to the system's CAs. They apply to git, Git LFS, web servers
    /// and S3. A provider reads them once, when it is opened.
    ///
    /// # Errors
    /// `pem` contains no certificate, or a malformed one.
    pub fn with_ca(self, pem: &[u8]) -> Result<Self, CredentialsError> {
        Ok(Self { ca: OriginCa::parse(pem).map_err(CredentialsError)?, ..self })
    }

    pub(crate) fn ca(&self) -> &OriginCa {
        &self.ca
    }

    /// Replaces the credentials in all clones with those of `other`. The trusted CAs do not change.
    pub fn replace(&self, other: &Self) {
        self.entries.store(other.entries.load_full());
    }

    /// Returns the hosts that have an entry but are none of `used`, which may have ports.
    #[must_use]
    pub fn hosts_except(&self, used: &[String]) -> Vec<String> {
        let used: Vec<_> = used.iter().filter_map(|host| Url::parse(&format!("http://{host}")).ok()).collect();
        let hosts = Vec::from_iter(self.entries.load().iter().map(|entry| entry.host.clone()));
        hosts.into_iter().filter(|host| used.iter().all(|url| url.host_str() != Some(host))).collect()
    }

    /// Returns the `Authorization` header for a web server.
    pub(crate) async fn authorization(&self, url: &Url) -> Result<Option<HeaderValue>, UpdateError> {
        match self.of(url) {
            Some(Secret::Header(header)) => Ok(Some(header)),
            Some(Secret::Helper(helper)) => {
                Box::pin(self.helpers.authorization(helper::Call::new(helper, url), helper::fill)).await.map(Some)
            }
            Some(Secret::App(_)) | None => Ok(None),
        }
    }

    /// Returns the secret for the host of `url`. An entry with a port takes precedence over one without.
    pub(crate) fn of(&self, url: &Url) -> Option<Secret> {
        let host = url.host_str()?;
        let port = url.port_or_known_default();
        let entries = self.entries.load();
        let matching = entries.iter().filter(|entry| entry.matches(host, port));
        matching.max_by_key(|entry| entry.port.is_some()).map(|entry| entry.secret.clone())
    }
}

impl fmt::Debug for OriginCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries.load().iter().map(|entry| &entry.host)).finish()
    }
}

/// Removes the user and password from `url`, and returns them as an `Authorization` value.
///
/// # Errors
/// They are not UTF-8.
pub(crate) fn take_user(url: &mut Url) -> Result<Option<HeaderValue>, &'static str> {
    if url.username().is_empty() && url.password().is_none() {
        return Ok(None);
    }
    let decode = |text| percent_decode_str(text).decode_utf8().map_err(|_| "the user information is not UTF-8");
    let value = basic(&decode(url.username())?, &decode(url.password().unwrap_or(""))?)?;
    let _ = (url.set_username(""), url.set_password(None));
    Ok(Some(value))
}

/// Redacts the user information and the query of every URL in `text`, and the path of a web URL. Each may be a token.
pub(crate) fn scrub(text: &str) -> String {
    let ends = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '<' | '>' | '`');
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("://") {
        let (before, after) = rest.split_at(at + 3);
        clean.push_str(before);
        let (url, tail) = after.split_at(after.find(ends).unwrap_or(after.len()));
        let (authority, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        clean.push_str(authority.rsplit_once('@').map_or(authority, |(_, host)| host));
        // Trailing punctuation belongs to the sentence, not to the URL.
        let (path, closing) = path.split_at(path.trim_end_matches([')', ',', ';', ':', '.']).len());
        let is_secret =
            path.contains('?') || (path.len() > 1 && (before.ends_with("http://") || before.ends_with("https://")));
        clean.extend([if is_secret { "/..." } else { path }, closing]);
        rest = tail;
    }
    clean + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(credentials: &OriginCredentials, url: &str) -> Option<String> {
        match credentials.of(&Url::parse(url).unwrap())? {
            Secret::Header(value) => Some(value.to_str().unwrap().to_owned()),
            Secret::Helper(command) => Some(command),
            Secret::App(_) => None,
        }
    }

    #[test]
    fn a_secret_goes_to_its_own_host_and_port() {
        let text =
            "# comment\n\nGit.example me s e c\ngit.example:81 me other\ngithub.com helper !f() { x; }; f\n[::1]:5 u p";
        let credentials = OriginCredentials::parse(text).unwrap();
        let me = "Basic bWU6cyBlIGM=";
        for (url, expected) in [
            ("https://git.example/a", Some(me)),
            ("http://git.example:82/a", Some(me)),
            ("http://git.example:81/a", Some("Basic bWU6b3RoZXI=")),
            ("https://github.com/a", Some("!f() { x; }; f")),
            ("http://[::1]:5/", Some("Basic dTpw")),
            ("http://[::1]/", None),
            ("https://git.example.evil/a", None),
            ("https://a.git.example/a", None),
        ] {
            assert_eq!(header(&credentials, url).as_deref(), expected, "{url}");
        }
        assert!(!format!("{credentials:?}").contains("bWU6"));
    }

    #[test]
    fn a_netrc_file_is_read_too() {
        let text = "machine git.example login me password secret\nmachine other.example\n  login you\n  password x\n";
        let credentials = OriginCredentials::parse(text).unwrap();
        assert_eq!(header(&credentials, "https://git.example/").as_deref(), Some("Basic bWU6c2VjcmV0"));
        assert_eq!(header(&credentials, "https://other.example/").as_deref(), Some("Basic eW91Ong="));
    }

    #[test]
    fn an_error_has_the_number_of_the_line_and_not_its_content() {
        for text in [
            "\ngit.example canary",
            "\nhttp://git.example/ me canary",
            "\ngit.example/path me canary",
            "\nme@git.example me canary",
            "\nmachine git.example login canary",
            "\nmachine git.example login me password canary canary",
            "\nmachine a login b password c\ndefault login me passwd canary",
            "\ngit.example me:you canary",
        ] {
            let error =
                OriginCredentials::parse(text).err().unwrap_or_else(|| panic!("{text:?} was accepted")).to_string();
            assert!(error.contains("line ") && !error.contains("canary"), "{error}");
        }
        assert!(OriginCredentials::parse("").unwrap().entries.load().is_empty());
    }

    #[test]
    fn texts_with_urls_are_passed_on_without_secrets() {
        for (text, expected) in [
            ("get https://me:pw@host:81/a?sig=x&y=z: refused", "get https://host:81/...: refused"),
            ("error for url (https://host/a?sig=x)", "error for url (https://host/...)"),
            ("'http://tok@en@host/x' and http://b", "'http://host/...' and http://b"),
            ("no url at all? user@host", "no url at all? user@host"),
            ("\"https://host?q\"", "\"https://host/...\""),
        ] {
            assert_eq!(scrub(text), expected);
        }
    }

    #[test]
    fn user_and_password_are_taken_out_of_a_url_and_decoded() {
        let mut url = Url::parse("https://me:s%20t@host:81/x").unwrap();
        assert_eq!(take_user(&mut url).unwrap().unwrap(), "Basic bWU6cyB0");
        assert_eq!(url.as_str(), "https://host:81/x");
        assert_eq!(take_user(&mut url), Ok(None));
    }
}

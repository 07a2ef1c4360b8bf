//! Credentials for origins, by host.
//!
//! A secret is sent only to its own host. It is never part of a URL, because URLs end up in arguments, errors and logs.
//! Messages from other programs are [`scrub`]bed before they are forwarded.

use std::{fmt, path::Path, sync::Arc};

use arc_swap::ArcSwap;
use headers::{Authorization, HeaderMap, HeaderMapExt};
use http::HeaderValue;
use percent_encoding::percent_decode_str;
use url::Url;

use super::{app_key::AppKey, origin_ca::OriginCa};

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
    ca: OriginCa,
}

#[derive(Clone)]
struct Entry {
    host: String,
    /// `None` for any port.
    port: Option<u16>,
    secret: Secret,
}

/// How the node authenticates to a host.
#[derive(Clone)]
pub(crate) enum Secret {
    /// A value for `Authorization`.
    Header(HeaderValue),
    /// A credential helper for git to run.
    Helper(String),
    /// A GitHub App, which obtains tokens from the host. For git only.
    App(Arc<AppKey>),
}

/// Invalid credentials. The message gives the line number, never the content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid origin credentials: {0}")]
pub struct CredentialsError(String);

impl OriginCredentials {
    /// Parses lines of `HOST USER PASSWORD`, `HOST helper COMMAND` or `HOST app ID FILE`, or a netrc file (`machine
    /// HOST login USER password PASSWORD`). A host without a port matches every port. `COMMAND` is a value for git's
    /// `credential.helper`. `ID` and `FILE` are a GitHub App's ID and private key, which is read immediately. Helpers
    /// and apps apply to git only. `HOST bearer: TOKEN` sends a bearer token, and `HOST authorization: VALUE` any other
    /// `Authorization` header. Lines that begin with `#` are comments.
    ///
    /// # Errors
    /// A line has none of these forms.
    pub fn parse(text: &str) -> Result<Self, CredentialsError> {
        let lines: Vec<(usize, &str)> = text
            .lines()
            .enumerate()
            .map(|(number, line)| (number + 1, line.trim()))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .collect();
        let is_netrc = lines.first().is_some_and(|(_, line)| line.split_whitespace().next() == Some("machine"));
        let entries = if is_netrc { netrc(&lines)? } else { lines.iter().map(line).collect::<Result<_, _>>()? };
        Ok(Self { entries: Arc::new(ArcSwap::from_pointee(entries)), ca: OriginCa::default() })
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

    /// Returns the secret for the host of `url`. An entry with a port takes precedence over one without.
    pub(crate) fn of(&self, url: &Url) -> Option<Secret> {
        let (host, port) = (url.host_str()?, url.port_or_known_default());
        let entries = self.entries.load();
        let matching = entries.iter().filter(|entry| entry.host == host);
        let matching = matching.filter(|entry| entry.port.is_none() || entry.port == port);
        matching.max_by_key(|entry| entry.port.is_some()).map(|entry| entry.secret.clone())
    }
}

impl fmt::Debug for OriginCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries.load().iter().map(|entry| &entry.host)).finish()
    }
}

fn line((number, line): &(usize, &str)) -> Result<Entry, CredentialsError> {
    let invalid = |reason: &str| CredentialsError(format!("line {number}: {reason}"));
    let mut parts = line.splitn(3, char::is_whitespace).map(str::trim);
    let (Some(host), Some(user), Some(rest)) = (parts.next(), parts.next(), parts.next()) else {
        return Err(invalid("expected HOST USER PASSWORD, or HOST helper COMMAND"));
    };
    let secret = match user {
        "helper" => Secret::Helper(rest.to_owned()),
        // No user name contains a colon, so these keywords cannot shadow one.
        "bearer:" => Secret::Header(sensitive(&format!("Bearer {rest}")).map_err(invalid)?),
        "authorization:" => Secret::Header(sensitive(rest).map_err(invalid)?),
        "app" => {
            let (id, file) =
                rest.split_once(char::is_whitespace).ok_or_else(|| invalid("expected HOST app ID FILE"))?;
            Secret::App(Arc::new(AppKey::read(id, Path::new(file.trim())).map_err(|reason| invalid(&reason))?))
        }
        _ => Secret::Header(basic(user, rest).map_err(invalid)?),
    };
    entry(host, secret).map_err(invalid)
}

fn sensitive(text: &str) -> Result<HeaderValue, &'static str> {
    let mut value = HeaderValue::from_str(text).map_err(|_| "the token is not a valid header value")?;
    value.set_sensitive(true);
    Ok(value)
}

fn netrc(lines: &[(usize, &str)]) -> Result<Vec<Entry>, CredentialsError> {
    let words = lines.iter().flat_map(|(number, line)| line.split_whitespace().map(move |word| (*number, word)));
    let mut machines: Vec<(usize, &str, Option<&str>, Option<&str>)> = Vec::new();
    let mut words = words;
    while let Some((number, word)) = words.next() {
        let invalid = |reason: &str| CredentialsError(format!("line {number}: {reason}"));
        let (_, value) = words.next().ok_or_else(|| invalid("a value is missing at the end"))?;
        match (word, machines.last_mut()) {
            ("machine", _) => machines.push((number, value, None, None)),
            ("login", Some(machine)) => machine.2 = Some(value),
            ("password", Some(machine)) => machine.3 = Some(value),
            ("account", Some(_)) => {}
            _ => return Err(invalid("only machine, login, password and account are allowed")),
        }
    }
    let entry = |(number, host, user, password): (usize, &str, Option<&str>, Option<&str>)| {
        let invalid = |reason: &str| CredentialsError(format!("line {number}: {reason}"));
        let password = password.ok_or_else(|| invalid("this machine entry has no password"))?;
        let secret = Secret::Header(basic(user.unwrap_or_default(), password).map_err(invalid)?);
        entry(host, secret).map_err(invalid)
    };
    machines.into_iter().map(entry).collect()
}

fn entry(host: &str, secret: Secret) -> Result<Entry, &'static str> {
    // `Url` omits a default port, so the port is parsed from the text.
    let url = Url::parse(&format!("http://{host}/")).map_err(|_| "the host is not valid")?;
    let plain = url.username().is_empty() && url.password().is_none() && url.path() == "/" && url.query().is_none();
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    match url.host_str() {
        Some(host) if plain => Ok(Entry { host: host.to_owned(), port, secret }),
        _ => Err("the host is not valid; expected something like git.example or git.example:8443"),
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

/// Builds a Basic `Authorization` value.
pub(crate) fn basic(user: &str, password: &str) -> Result<HeaderValue, &'static str> {
    if user.contains(':') {
        return Err("a user name must not contain a colon");
    }
    let mut headers = HeaderMap::new();
    headers.typed_insert(Authorization::basic(user, password));
    let mut value = headers.remove(http::header::AUTHORIZATION).ok_or("the user information is not valid")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Redacts the user information and the query, which may be a signature, of every URL in `text`.
pub(crate) fn scrub(text: &str) -> String {
    let ends = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '<' | '>' | '`');
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find("://") {
        let (before, after) = rest.split_at(at + 3);
        clean.push_str(before);
        let (url, tail) = after.split_at(after.find(ends).unwrap_or(after.len()));
        let (authority, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        clean.push_str(authority.rsplit_once('@').map_or(authority, |(_, host)| host));
        match path.split_once('?') {
            Some((path, query)) => {
                // Trailing punctuation belongs to the sentence, not to the URL.
                let closing = query.len() - query.trim_end_matches([')', ',', ';', ':', '.']).len();
                clean.extend([path, "?...", &query[query.len() - closing..]]);
            }
            None => clean.push_str(path),
        }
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
            "\nmachine a login b password c\ndefault login me password canary",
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
            ("get https://me:pw@host:81/a?sig=x&y=z: refused", "get https://host:81/a?...: refused"),
            ("error for url (https://host/a?sig=x)", "error for url (https://host/a?...)"),
            ("'http://tok@en@host/x' and http://b", "'http://host/x' and http://b"),
            ("no url at all? user@host", "no url at all? user@host"),
            ("\"https://host?q\"", "\"https://host?...\""),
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

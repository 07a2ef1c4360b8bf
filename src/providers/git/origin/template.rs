//! Maps a key to the URL of its origin. Pure.
//!
//! The operator writes a template such as `https://{key}.git` (the key includes the host) or `file:///srv/git/{key}`.
//! Keys are untrusted, so the resulting URL is parsed again, and rejected if the key changed anything outside its
//! placeholder.

use std::net::SocketAddr;

use http::HeaderValue;
use percent_encoding::{AsciiSet, CONTROLS, PercentEncode, utf8_percent_encode};
use url::{Position, Url};

use crate::{
    key::{Key, KeyError},
    providers::{
        credentials::take_user,
        git::config::GitError,
        origin::egress::{REFUSED, is_private_host},
        programs::Priority,
    },
};

const PLACEHOLDER: &str = "{key}";

/// ssh URLs are validated under this scheme, for which the URL parser normalizes hosts.
const HTTP: &str = "http";

/// A validated template.
#[derive(Clone)]
pub(crate) struct Template {
    scheme: Scheme,
    /// The ssh user.
    user: Option<String>,
    /// Scheme, host and port, such as `https://host:81`; only the scheme if the key includes the host. For ssh, the
    /// scheme is [`HTTP`].
    origin: String,
    /// The text between the origin and the key, and after the key.
    before: String,
    after: String,
    /// Whether the first component of a key is the host.
    host_in_key: bool,
    /// Whether the host in a key may be in a private network.
    private: bool,
    authorization: Option<HeaderValue>,
}

/// The protocol of the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Http,
    Https,
    Ssh,
    File,
}

impl Scheme {
    pub(crate) fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Https)
    }
}

/// The location and credentials of one remote repository.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    /// The URL without credentials. An ssh URL keeps its user.
    pub(crate) url: String,
    /// The URL prefix that the credentials are valid for.
    pub(crate) origin: String,
    /// A value for the `Authorization` header.
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) scheme: Scheme,
    /// The addresses to connect to, if the host must not be resolved again.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Whether the environment's proxies apply.
    pub(crate) proxied: bool,
    /// Whether the host comes from the key, and so is untrusted.
    pub(crate) host_from_key: bool,
    /// The priority of the processes that fetch from it.
    pub(crate) priority: Priority,
}

impl Template {
    /// Parses and validates a template.
    ///
    /// # Errors
    /// [`GitError::Template`] with the rule that is broken.
    pub(crate) fn parse(text: &str) -> Result<Self, GitError> {
        let invalid = |reason: &str| GitError::Template(reason.to_owned());
        let (name, rest) = text.split_once("://").ok_or_else(|| invalid("expected a URL such as https://{key}.git"))?;
        let scheme = match name {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "ssh" => Scheme::Ssh,
            "file" => Scheme::File,
            _ => return Err(invalid("only http, https, ssh and file URLs can be mirrored")),
        };
        let (name, user, rest) = match (scheme, rest.split_once('@')) {
            (Scheme::Ssh, Some((user, rest))) if is_user(user) => (HTTP, Some(user.to_owned()), rest),
            (Scheme::Ssh, _) => return Err(invalid("ssh needs a user, and no password: ssh://git@host/{key}.git")),
            _ => (name, None, rest),
        };
        let Some((before, after)) = rest.split_once(PLACEHOLDER) else {
            return Err(invalid("it must contain {key}"));
        };
        if after.contains(PLACEHOLDER) {
            return Err(invalid("it must contain {key} only once"));
        }
        if rest.contains(['?', '#']) {
            return Err(invalid("a query or fragment is not allowed"));
        }
        let host_in_key = before.is_empty();
        if host_in_key && scheme == Scheme::File {
            return Err(invalid("a file URL has no host: write file:///directory/{key}"));
        }
        if host_in_key && after.starts_with(':') {
            return Err(invalid("a port is not supported if the key includes the host"));
        }
        let mut template = Self {
            scheme,
            user,
            origin: format!("{name}://"),
            before: String::new(),
            after: after.to_owned(),
            host_in_key,
            private: false,
            authorization: None,
        };
        if !host_in_key {
            template.take_authority(name, before).map_err(invalid)?;
        }
        template.check_sample()?;
        Ok(template)
    }

    /// Sets whether hosts in keys may be in private networks.
    pub(crate) fn with_private(mut self, private: bool) -> Self {
        self.private = private;
        self
    }

    /// Splits off host, port and user information, which must end before the key begins.
    fn take_authority(&mut self, scheme: &str, before: &str) -> Result<(), &'static str> {
        let slash = before.find('/').ok_or("{key} must directly follow :// or be in the path")?;
        let mut url = Url::parse(&format!("{scheme}://{}/", &before[..slash])).map_err(|_| "the host is not valid")?;
        if self.scheme == Scheme::File && slash != 0 {
            return Err("a file URL has no host: write file:///directory/{key}");
        }
        self.authorization = take_user(&mut url)?;
        self.origin = url.as_str().trim_end_matches('/').to_owned();
        if self.scheme == Scheme::File {
            self.origin = "file://".to_owned();
        }
        self.before = before[slash..].to_owned();
        Ok(())
    }

    /// Rejects a template that is not normalized, by expanding it with an ordinary key.
    fn check_sample(&self) -> Result<(), GitError> {
        let sample = Key::new("sample.example/repository").expect("this is a key");
        let not_normalized =
            |_| GitError::Template("the URL must be normalized: percent-encoded, and without `..`".to_owned());
        self.remote(&sample).map(drop).map_err(not_normalized)
    }

    /// Returns whether the first component of a key is a lower-case host name.
    pub(crate) fn host_in_key(&self) -> bool {
        self.host_in_key
    }

    /// Returns the part of `url` that matches `{key}`, ignoring the scheme, the user and a `.git` suffix.
    pub(crate) fn name_in(&self, url: &Url) -> Option<String> {
        let path = url.path().trim_end_matches('/');
        let path = path.strip_suffix(self.after.trim_end_matches('/')).unwrap_or(path);
        if self.host_in_key {
            return Some(format!("{}{path}", url.host_str().filter(|_| url.port().is_none())?));
        }
        let own = Url::parse(&self.origin).ok()?;
        let is_own = own.host_str().is_some() && own.host_str() == url.host_str() && own.port() == url.port();
        // Forges ignore the case of owner names.
        let (before, name) = path.split_at_checked(self.before.len())?;
        (is_own && before.eq_ignore_ascii_case(&self.before)).then(|| name.to_owned())
    }

    /// Returns whether the origin uses HTTP or HTTPS.
    pub(crate) fn is_http(&self) -> bool {
        self.scheme.is_http()
    }

    /// Returns the URL that precedes the key, and a remote with its credentials, if all repositories are on one HTTP server.
    pub(crate) fn http_base(&self) -> Option<(Url, Remote)> {
        if !self.is_http() || self.host_in_key {
            return None;
        }
        let base = Url::parse(&format!("{}{}", self.origin, self.before)).ok()?;
        Some((base, self.remote(&Key::new("sample").ok()?).ok()?))
    }

    /// Returns the remote of `key`.
    ///
    /// # Errors
    /// The key would escape from the template.
    pub(crate) fn remote(&self, key: &Key) -> Result<Remote, KeyError> {
        let refused = |reason: &str| KeyError::Refused(reason.to_owned());
        if key.as_str().contains('%') {
            return Err(refused("it contains a percent sign"));
        }
        let text = format!("{}{}{}{}", self.origin, self.before, url_encoded(key), self.after);
        let url = Url::parse(&text).map_err(|_| refused("the resulting URL is invalid"))?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.fragment().is_some() {
            return Err(refused("it would add a user, a query or a fragment to the URL"));
        }
        // Parsing leaves a normalized URL unchanged.
        if url.as_str() != text {
            return Err(refused("the resulting URL is not normalized"));
        }
        if self.host_in_key {
            check_host(&url, key, self.private).map_err(refused)?;
        } else if !url.path().starts_with(&self.before) || !url.as_str().starts_with(&format!("{}/", self.origin)) {
            return Err(refused("the resulting URL is outside the template"));
        }
        Ok(Remote {
            origin: format!("{}/", &url[..Position::BeforePath]),
            url: match &self.user {
                Some(user) => format!("ssh://{user}@{}", &text[HTTP.len() + "://".len()..]),
                None => text,
            },
            authorization: self.authorization.clone(),
            addresses: Vec::new(),
            scheme: self.scheme,
            proxied: true,
            host_from_key: self.host_in_key,
            priority: Priority::Normal,
        })
    }
}

/// Returns whether `text` is a user name that ssh cannot take for an option.
fn is_user(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_plain)
}

/// Percent-encodes the characters that are valid in repository names but not in URLs.
pub(crate) fn url_encoded(key: &Key) -> PercentEncode<'_> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'(').add(b')');
    utf8_percent_encode(key.as_str(), ESCAPED)
}

/// Checks that the host is exactly the key's first component, is followed by a path, and is public unless `private` is
/// set.
fn check_host(url: &Url, key: &Key, private: bool) -> Result<(), &'static str> {
    let first = key.components().next();
    if first != url.host_str() || key.components().count() < 2 || url.port().is_some() {
        return Err("it must start with a lower-case host name, followed by a path");
    }
    match url.host() {
        Some(host) if private || !is_private_host(&host) => Ok(()),
        _ => Err(REFUSED),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn url(template: &str, key: &str) -> Result<String, String> {
        let template = Template::parse(template).map_err(|error| error.to_string())?;
        template.remote(&Key::new(key).unwrap()).map(|remote| remote.url).map_err(|error| error.to_string())
    }

    #[test]
    fn a_key_goes_to_its_place_in_the_template() {
        for (template, key, expected) in [
            ("https://{key}.git", "github.com/org/repo", "https://github.com/org/repo.git"),
            ("https://github.com/{key}.git", "org/repo", "https://github.com/org/repo.git"),
            ("http://127.0.0.1:1234/{key}.git", "a", "http://127.0.0.1:1234/a.git"),
            ("http://[::1]:81/x-{key}", "a~b/c@d", "http://[::1]:81/x-a~b/c@d"),
            ("file:///srv/git/{key}", "a/b", "file:///srv/git/a/b"),
            ("http://{key}", "git.example/a", "http://git.example/a"),
            ("ssh://git@git.example/{key}.git", "a/b", "ssh://git@git.example/a/b.git"),
            ("ssh://git@git.example:2222/{key}", "a/b", "ssh://git@git.example:2222/a/b"),
            ("ssh://git@{key}.git", "git.example/a", "ssh://git@git.example/a.git"),
            ("https://{key}", "git.example/a b/(ü)", "https://git.example/a%20b/%28%C3%BC%29"),
        ] {
            assert_eq!(url(template, key).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn ambiguous_templates_are_refused() {
        for template in [
            "{key}",
            "ssh://host/{key}",
            "ext::sh -c {key}",
            "https://host/",
            "https://{key}/{key}",
            "https://host/?x={key}",
            "https://host/{key}#f",
            "https://user@{key}.git",
            "https://git.{key}",
            "https://host:{key}/",
            "https://{key}:81/",
            "file://{key}",
            "file://host/{key}",
            "https://host/a/../{key}",
            "https://host/a b/{key}",
            "HTTPS://host/{key}",
        ] {
            assert!(Template::parse(template).is_err(), "{template}");
        }
    }

    #[test]
    fn a_key_cannot_choose_another_host_port_or_user() {
        for key in [
            "github.com",
            "github.com:81/a",
            "user@github.com/a",
            "GitHub.com/a",
            "127.1/a",
            "0x7f.1/a",
            "a b/c",
            "\u{fc}.example/a",
        ] {
            assert!(url("https://{key}.git", key).is_err(), "{key}");
        }
        for key in [
            "localhost/a",
            "127.0.0.1/a",
            "169.254.169.254/latest",
            "0.0.0.0/a",
            "10.0.0.1/a",
            "100.64.0.1/a",
            "localhost./a",
        ] {
            assert!(url("https://{key}.git", key).is_err(), "{key}");
        }
        let open = Template::parse("https://{key}.git").unwrap().with_private(true);
        assert!(open.remote(&Key::new("10.0.0.1/a").unwrap()).is_ok());
        for key in ["a?x=1", "a#b", "a%2e%2e/b", "a\"b", "a<b"] {
            assert!(url("https://host/{key}.git", key).is_err(), "{key}");
        }
    }

    #[test]
    fn credentials_move_from_the_url_to_a_header() {
        let template = Template::parse("https://me:s%20t@host:81/{key}.git").unwrap();
        let remote = template.remote(&Key::new("a").unwrap()).unwrap();
        assert_eq!(remote.url, "https://host:81/a.git");
        assert_eq!(remote.origin, "https://host:81/");
        assert_eq!(remote.authorization.unwrap(), "Basic bWU6cyB0");
    }

    #[test]
    fn the_url_of_a_forge_gives_the_key_of_the_repository() {
        let name = |template: &str, url: &str| Template::parse(template).unwrap().name_in(&Url::parse(url).unwrap());
        for url in ["https://h.example/Org/r.git", "http://u:p@h.example/Org/r.git/", "https://h.example/Org/r"] {
            assert_eq!(name("https://{key}.git", url).as_deref(), Some("h.example/Org/r"), "{url}");
            assert_eq!(name("https://h.example/{key}.git", url).as_deref(), Some("Org/r"), "{url}");
        }
        assert_eq!(name("https://h.example:8443/git/{key}", "https://h.example:8443/git/a/b").as_deref(), Some("a/b"));
        for url in ["https://other.example/a", "https://h.example:81/a", "https://h.example/elsewhere/a"] {
            assert_eq!(name("https://h.example/git/{key}.git", url), None, "{url}");
        }
        assert_eq!(name("https://h.example/org/{key}.git", "https://h.example/Org/r.git").as_deref(), Some("r"));
        assert_eq!(name("file:///srv/{key}.git", "https://h.example/a"), None);
    }

    proptest! {
        #[test]
        fn no_key_leaves_the_template(text in "[A-Za-z0-9._~+@/:%?#&= ()ü-]{1,30}") {
            let Ok(key) = Key::new(&text) else { return Ok(()) };
            if let Ok(url) = Template::parse("http://h.example:81/fixed/{key}.git").unwrap().remote(&key) {
                let url = Url::parse(&url.url).unwrap();
                prop_assert_eq!((url.host_str(), url.port()), (Some("h.example"), Some(81)));
                prop_assert!(url.path().starts_with("/fixed/"));
            }
            if let Ok(url) = Template::parse("https://{key}.git").unwrap().remote(&key) {
                let url = Url::parse(&url.url).unwrap();
                prop_assert_eq!(url.host_str(), text.split('/').next());
                prop_assert!(url.username().is_empty() && url.port().is_none());
            }
        }
    }
}

//! The argument of commands that take a key, a package, a pattern, or a URL as a client sends it. The node resolves it.

use std::{fmt, str::FromStr};

use url::Url;

use super::{ask::parse_key, endpoint::in_path};

#[derive(Debug, Clone)]
pub(super) struct Target {
    text: String,
    /// Percent-encoded, without the leading slash.
    pub(super) path: String,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // npm's paths are no keys, which have no component `-` and spell escapes in upper case.
        let is_path = text.contains("/-/") || text.contains("%2f");
        let absolute = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let relative = || Url::parse(&format!("http://node/{}", text.trim_start_matches('/'))).ok().filter(|_| is_path);
        let path = match absolute.or_else(relative) {
            Some(url) if url.path() == "/" => return Err("the URL has no path".to_owned()),
            // A key covers all its queries.
            Some(url) => url.path()[1..].to_owned(),
            None => in_path(&parse_key(text)?),
        };
        Ok(Self { text: text.to_owned(), path })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

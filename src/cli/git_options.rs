//! The options that control how fresh git mirrors are, and what they contain.

use std::{fmt, num::NonZeroUsize, str::FromStr, time::Duration};

use clap::{Args, ValueEnum};
use datad_gossip::{internal::syntax::parse_duration, provider::StalePolicy, providers::GitConfig};
use serde::{Deserialize, Deserializer, Serialize, de::Error};

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorOptions {
    /// With --git: how long references are listed without checking the origin, for all keys or by key prefix, such as
    /// `10s,vendor/=1h`. The longest prefix applies [default: 0s, so that every listing is current]
    #[arg(long, env = "DATAD_GIT_MAX_AGE", value_name = "[PREFIX=]TIME", num_args = 1.., value_delimiter = ',')]
    #[serde(default, deserialize_with = "one_or_many")]
    git_max_age: Option<Vec<MaxAge>>,
    /// With --git: how to respond to a listing when the origin cannot be checked [default: refuse]
    #[arg(long, env = "DATAD_GIT_STALE", value_name = "POLICY")]
    git_stale: Option<Stale>,
    /// With --git: reference prefixes to keep out of mirrors, such as `refs/pull/`. Use the same ones on all nodes
    #[arg(long, env = "DATAD_GIT_EXCLUDE_REFS", value_name = "PREFIX", num_args = 1.., value_delimiter = ',')]
    git_exclude_refs: Option<Vec<String>>,
    /// With --git: fetch a requested commit by id if no advertised reference reaches it [default: true]
    #[arg(long, env = "DATAD_GIT_FETCH_BY_ID", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    git_fetch_by_id: Option<bool>,
    /// With --git: the number of path components in every repository's key, such as 2 for OWNER/REPO. Enables GitHub's
    /// URLs OWNER/REPO/raw/... and OWNER/REPO/archive/... Use the same value on all nodes
    #[arg(long, env = "DATAD_GIT_REPO_DEPTH", value_name = "N")]
    git_repo_depth: Option<NonZeroUsize>,
    /// With --git: expand `export-subst` placeholders in archives, as setuptools-scm needs. Such an archive can change when
    /// a tag is added. Use the same value on all nodes [default: false]
    #[arg(long, env = "DATAD_GIT_EXPORT_SUBST", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    git_export_subst: Option<bool>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stale {
    /// List the mirror's references to all clients. `git pull --rebase` then drops pushed commits that the mirror lacks
    Serve,
    /// Respond with 503, unless the client's URL begins with `/-/stale/`
    Refuse,
}

impl MirrorOptions {
    pub(crate) fn apply(&self, config: &mut GitConfig) {
        config.max_ages = self.git_max_age.iter().flatten().map(|rule| (rule.prefix.clone(), rule.age)).collect();
        config.excluded_refs = self.git_exclude_refs.clone().unwrap_or_default();
        config.repository_depth = self.git_repo_depth;
        config.export_subst = self.git_export_subst.unwrap_or(config.export_subst);
        config.fetch_by_id = self.git_fetch_by_id.unwrap_or(config.fetch_by_id);
    }

    pub(crate) fn stale_policy(&self) -> StalePolicy {
        match self.git_stale {
            Some(Stale::Serve) => StalePolicy::Serve,
            Some(Stale::Refuse) | None => StalePolicy::Refuse,
        }
    }
}

/// Accepts `"10s"` in a config file as well as `["10s", "vendor/=1h"]`.
fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<MaxAge>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a time such as \"10s\", or a list such as [\"10s\", \"my-org/=1m\"]")]
    enum Values {
        One(String),
        Many(Vec<String>),
    }
    let values = match Values::deserialize(deserializer)? {
        Values::One(value) => vec![value],
        Values::Many(values) => values,
    };
    values.iter().map(|value| value.parse()).collect::<Result<_, _>>().map(Some).map_err(D::Error::custom)
}

/// One value of `--git-max-age`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
struct MaxAge {
    prefix: String,
    age: Duration,
}

impl FromStr for MaxAge {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (prefix, age) = text.split_once('=').unwrap_or(("", text));
        let prefix = prefix.trim();
        if prefix.contains('*') || prefix.starts_with('/') {
            return Err(format!("{prefix} is not a key prefix; write it like my-org/"));
        }
        let age = parse_duration(age).map_err(|error| format!("expected a time such as 10s or my-org/=1m: {error}"))?;
        Ok(Self { prefix: prefix.to_owned(), age })
    }
}

impl fmt::Display for MaxAge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.prefix.is_empty() { "" } else { "=" };
        write!(f, "{}{separator}{}", self.prefix, humantime::format_duration(self.age))
    }
}

impl From<MaxAge> for String {
    fn from(max_age: MaxAge) -> Self {
        max_age.to_string()
    }
}

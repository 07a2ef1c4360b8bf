//! The options for package mirrors and cache rules.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use datad_gossip::{
    config::RefreshPolicy,
    internal::syntax::parse_duration,
    provider::StalePolicy,
    providers::{
        FilesConfig,
        mirror::{CacheRule, IndexFallback, MirrorConfig, MirrorKind},
    },
};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use url::Url;

#[derive(Args, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HttpOptions {
    /// Mirror a package registry or web server below `/NAME/`, which defaults to `/KIND/`. KIND is pypi, npm, oci, hf,
    /// cargo, go, maven, conda, apt or files; see docs/mirrors.md. `'npm=URL min-age=3d exempt=@team/*'` holds back new
    /// releases; see docs/control.md. With `fallback=held`, an outage leads clients to older versions, images and commits
    /// that are held. With `stale=refuse`, it gives them an error instead of an old index or tag
    #[arg(long, env = "DATAD_MIRROR", value_name = "[NAME:]KIND=URL", num_args = 1.., value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    #[serde(default, deserialize_with = "list_or_tables")]
    pub(crate) mirror: Option<Vec<String>>,
    /// With --files or --mirror: how keys that match a glob are cached, such as `'*/index.json max-age=10s'`. The directives
    /// are immutable, max-age, ignore-query, include-query, forward-header, keep-header, accept and deleted. `deleted=keep` also
    /// applies to --git and --exec
    #[arg(long, env = "DATAD_CACHE_RULE", value_name = "RULE", num_args = 1.., value_delimiter = ',')]
    pub(crate) cache_rule: Option<Vec<String>>,
    /// With --mirror: the URL at which clients reach the cluster, for links that must be absolute [default: the host of
    /// each request]
    #[arg(long, env = "DATAD_PUBLIC_URL", value_name = "URL")]
    pub(crate) public_url: Option<Url>,
    /// The refresh policies that the operator has set, without the defaults.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) explicit_refresh: BTreeMap<String, RefreshPolicy>,
}

/// One value of `--mirror`: `[NAME:]KIND=URL`, optionally followed by directives for all its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MirrorSpec {
    pub(crate) name: String,
    pub(crate) kind: MirrorKind,
    pub(crate) url: String,
    directives: String,
    min_age: Duration,
    exempt: Vec<String>,
    fallback: IndexFallback,
    stale: StalePolicy,
}

/// The validated rules and the public URL.
#[derive(Clone, Debug)]
pub(crate) struct HttpPolicy {
    pub(crate) rules: Vec<CacheRule>,
    /// Files that a timer refreshes do not expire.
    timer_rules: Vec<CacheRule>,
    public_url: Option<Url>,
}

impl HttpOptions {
    /// Parses the mirrors, and checks that no two prefixes collide. `taken` has those of other options.
    pub(crate) fn mirrors(&self, taken: &[(&str, String)]) -> Result<Vec<MirrorSpec>, String> {
        let mut mirrors: Vec<MirrorSpec> = Vec::new();
        for text in self.mirror.iter().flatten() {
            let mirror = MirrorSpec::parse(text).map_err(|reason| format!("--mirror: {reason}"))?;
            let name = &mirror.name;
            if mirrors.iter().any(|other| other.name == *name) {
                return Err(format!("two mirrors use the prefix /{name}/; name one with --mirror NAME:KIND=URL"));
            }
            let is_own = |folder: &str| folder == name || (folder == "v2" && mirror.kind == MirrorKind::Oci);
            if let Some((option, prefix)) =
                taken.iter().find(|(_, prefix)| prefix.split('/').next().is_some_and(is_own))
            {
                return Err(format!("the mirror {name} collides with {option} {prefix}"));
            }
            mirrors.push(mirror);
        }
        Ok(mirrors)
    }

    /// Returns whether a cache rule has a directive that only applies to files and mirrors.
    pub(crate) fn has_rules_for_files(&self) -> bool {
        let mut directives = self.cache_rule.iter().flatten().flat_map(|rule| rule.split_whitespace().skip(1));
        directives.any(|directive| directive != "deleted=keep")
    }

    pub(crate) fn policy(&self) -> Result<HttpPolicy, String> {
        let own = self.mirrors(&[])?.into_iter().filter(|mirror| !mirror.directives.is_empty());
        let own = own.map(|mirror| format!("{}/* {}", mirror.name, mirror.directives));
        let parse = |text: String| text.parse().map_err(|reason| format!("invalid cache rule `{text}`: {reason}"));
        let mut rules: Vec<CacheRule> =
            self.cache_rule.iter().flatten().cloned().chain(own).map(parse).collect::<Result<_, _>>()?;
        let mut timer_rules = Vec::new();
        let mut refresh = Vec::from_iter(&self.explicit_refresh);
        refresh.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        for (prefix, policy) in refresh {
            // Timers go by prefix, so a glob becomes a maximum age.
            if prefix.contains('*') {
                rules.push(CacheRule::expiring(prefix, Some(policy.interval).filter(|age| *age > Duration::ZERO)));
            } else {
                timer_rules.push(CacheRule::expiring(&format!("{prefix}*"), None));
            }
        }
        let is_plain = |url: &Url| is_web(url.as_str()) && !url.as_str().contains(['@', '?', '#', '"']);
        if !self.public_url.as_ref().is_none_or(is_plain) {
            return Err("--public-url expects a URL such as https://cache.example".to_owned());
        }
        Ok(HttpPolicy { rules, timer_rules, public_url: self.public_url.clone() })
    }
}

impl HttpPolicy {
    /// Returns the settings of a named mirror, or of the web server of `--files`.
    pub(crate) fn config(&self, mirror: Option<&MirrorSpec>, files: FilesConfig) -> MirrorConfig {
        let mut config = MirrorConfig::new(mirror.map_or(MirrorKind::Files, |mirror| mirror.kind), files);
        config.name = mirror.map(|mirror| mirror.name.clone());
        config.rules = self.rules.iter().chain(self.timer_rules.iter().filter(|_| mirror.is_none())).cloned().collect();
        config.public_url.clone_from(&self.public_url);
        (config.min_age, config.min_age_exempt) =
            mirror.map(|mirror| (mirror.min_age, mirror.exempt.clone())).unwrap_or_default();
        config.fallback = mirror.map(|mirror| mirror.fallback).unwrap_or_default();
        config.stale = mirror.map(|mirror| mirror.stale).unwrap_or_default();
        config
    }
}

impl MirrorSpec {
    fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').filter(|(label, _)| !label.contains("//"));
        let (label, rest) = parts.ok_or("expected KIND=URL or NAME:KIND=URL, such as npm=https://registry.example")?;
        let (name, kind) = label.split_once(':').unwrap_or((label, label));
        let (url, directives) = rest.split_once(' ').unwrap_or((rest, ""));
        let url = url.trim_start_matches("sparse+");
        let kind = kind.parse::<MirrorKind>().map_err(|error| error.to_string())?;
        let mut config = MirrorConfig::new(kind, FilesConfig::new(url, ""));
        config.name = Some(name.to_owned());
        let mut others = Vec::new();
        for directive in directives.split_whitespace() {
            match directive.split_once('=') {
                Some(("min-age", time)) => {
                    config.min_age = parse_duration(time).map_err(|error| format!("{directive}: {error}"))?
                }
                Some(("exempt", pattern)) => config.min_age_exempt.push(pattern.to_owned()),
                Some(("fallback", "last")) => config.fallback = IndexFallback::Last,
                Some(("fallback", "held")) => config.fallback = IndexFallback::Held,
                Some(("fallback", _)) => return Err(format!("{directive}: expected fallback=held or fallback=last")),
                Some(("stale", "serve")) => config.stale = StalePolicy::Serve,
                Some(("stale", "refuse")) => config.stale = StalePolicy::Refuse,
                Some(("stale", _)) => return Err(format!("{directive}: expected stale=serve or stale=refuse")),
                _ => others.push(directive),
            }
        }
        config.check().map_err(|error| format!("{name}: {error}"))?;
        Ok(Self {
            name: name.to_owned(),
            kind,
            url: url.to_owned(),
            directives: others.join(" "),
            min_age: config.min_age,
            exempt: config.min_age_exempt,
            fallback: config.fallback,
            stale: config.stale,
        })
    }
}

fn is_web(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

/// Accepts a table `[mirror.NAME]` for each mirror, as well as a list in the syntax of the flag.
fn list_or_tables<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Table {
        kind: Option<String>,
        url: String,
        #[serde(alias = "max-age")]
        max_age: Option<String>,
        deleted: Option<String>,
        fallback: Option<String>,
        stale: Option<String>,
        #[serde(alias = "min-age")]
        min_age: Option<String>,
        #[serde(default)]
        exempt: Vec<String>,
    }
    let flag = |(name, table): (String, Table)| {
        let max_age = table.max_age.map(|age| format!(" max-age={}", age.replace(' ', ""))).unwrap_or_default();
        let deleted = table.deleted.map(|rule| format!(" deleted={rule}")).unwrap_or_default();
        let min_age = table.min_age.map(|age| format!(" min-age={}", age.replace(' ', ""))).unwrap_or_default();
        let exempt = String::from_iter(table.exempt.iter().map(|pattern| format!(" exempt={pattern}")));
        let fallback = table.fallback.map(|rule| format!(" fallback={rule}")).unwrap_or_default();
        let stale = table.stale.map(|rule| format!(" stale={rule}")).unwrap_or_default();
        format!(
            "{name}:{}={}{max_age}{deleted}{fallback}{stale}{min_age}{exempt}",
            table.kind.as_ref().unwrap_or(&name),
            table.url
        )
    };
    let values = match toml::Value::deserialize(deserializer)? {
        toml::Value::Table(tables) => {
            tables.try_into().map(|all: BTreeMap<String, Table>| all.into_iter().map(flag).collect())
        }
        list => list.try_into(),
    };
    values.map(Some).map_err(|error| D::Error::custom(format!("mirror: {error}")))
}

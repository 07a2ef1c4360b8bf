//! Node settings. Flags override environment variables, which override the config file. All three use the same names.
//!
//! ```text
//!   flags, variables --clap--> table --merged over the file's table--> one table
//!   one table --by the names of NodeConfig's fields--> NodeConfig        the rest --> OwnOptions
//! ```
//!
//! serde deserializes each part as a whole, so no setting can be skipped by accident.
//!
//! | file | concern |
//! | --- | --- |
//! | `node` | flags for the library's settings |
//! | `own` | settings that only the program has |
//! | `names` | the name of a setting in the file, and the names that were removed |
//! | `values`, `address` | the parsers of sizes, shares, booleans, lists and addresses |
//! | `file_values` | applies those parsers to the file |
//! | `unknown` | mistyped and misplaced names |
//! | `error_line` | locates an invalid setting in the file |
//! | `schema` | the file's JSON schema |

mod address;
mod error_line;
mod file_values;
pub(crate) mod names;
mod node;
mod own;
#[cfg(all(test, feature = "etcd", feature = "otlp"))]
mod reference;
#[cfg(all(test, feature = "etcd", feature = "otlp"))]
mod released;
mod schema;
pub(crate) mod unknown;
mod values;

use std::{path::PathBuf, time::Duration};

use clap::{Arg, Args, Command};
use datad_gossip::{
    config::{NodeConfig, RefreshPolicy},
    internal::syntax::read_text,
};
use serde::Serialize;

use self::node::NodeOptions;
pub(crate) use self::{own::OwnOptions, values::assign_parsers};
use super::{failure::Failure, provider::without_user, secret};

/// The default port, both for clients (TCP) and between nodes (UDP).
pub(crate) const PORT: u16 = 8400;

/// How often git repositories are refreshed, see [`refresh_of_mirrors`].
const MIRRORS_REFRESHED: Duration = Duration::from_secs(5 * 60);
const MIRRORS_REFRESHED_MIN: Duration = Duration::from_secs(60);
const MIRRORS_REFRESHED_MAX: Duration = Duration::from_secs(60 * 60);
const MIRRORS_REFRESHED_IDLE: Duration = Duration::from_secs(24 * 60 * 60);

/// Groups of related settings. Setting one by flag or variable discards the whole group from the file.
const GROUPS: [&[&str]; 2] = [
    &["git", "git_origin", "files", "files_prefix", "exec", "data_url", "key_depth", "files_hidden"],
    &["cluster_key", "cluster_key_file", "tls_cert", "tls_key", "tls_ca"],
];

/// Where settings come from.
#[derive(Args)]
pub(crate) struct Sources {
    /// TOML config file, with settings named like the flags. Flags and environment variables override it
    #[arg(long, env = "DATAD_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

/// The flags and variables.
#[derive(Args, Default, Serialize)]
struct Overrides {
    #[command(flatten)]
    #[serde(flatten)]
    own: OwnOptions,
    #[command(flatten)]
    #[serde(flatten)]
    node: NodeOptions,
}

/// The effective settings.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) node: NodeConfig,
    pub(crate) own: OwnOptions,
}

impl Sources {
    /// Returns whether a config file or any setting was given. The admin token does not count, because queries use it too.
    pub(crate) fn are_given(&self) -> bool {
        let overrides = toml::Table::try_from(&self.overrides).unwrap_or_default();
        self.config.is_some() || overrides.keys().any(|name| name != "admin_token_file")
    }

    /// Returns the admin token file, if a flag or variable sets it.
    pub(crate) fn admin_token_file(&self) -> Option<PathBuf> {
        self.overrides.own.admin_token_file.clone()
    }

    /// Reads the file, if there is one, and merges flags and variables over it.
    ///
    /// # Errors
    /// A usage error if the file is unreadable, or a setting is unknown or out of range.
    pub(crate) fn read(&self) -> Result<Settings, Failure> {
        let Some(path) = &self.config else {
            return self.overrides.over_file(toml::Table::new()).map_err(|error| Failure::Usage(describe(&error)));
        };
        let in_file = |error: anyhow::Error| Failure::Usage(format!("{}: {}", path.display(), describe(&error)));
        let text = read_text(path).map_err(|error| in_file(error.into()))?;
        let table: toml::Table = text
            .parse()
            .map_err(|error| Failure::Usage(format!("{}:{}", path.display(), error_line::syntax(&text, &error))))?;
        let at_line = |line: Option<usize>, error: &anyhow::Error| match line {
            Some(line) => Failure::Usage(format!("{}:{line}: {}", path.display(), describe(error))),
            None => Failure::Usage(describe(error)),
        };
        let options = options();
        for (name, value) in &table {
            if let Some((prefix, message)) = unknown::misplaced(name, value, &options) {
                return Err(at_line(error_line::line_of_entry(&text, name, prefix), &anyhow::Error::msg(message)));
            }
        }
        let normalize = |(name, value): (String, toml::Value)| match normalized(&options, &name, value) {
            Ok(value) => Ok((name, value)),
            Err(error) => Err(at_line(error_line::line_of(&text, &name), &error)),
        };
        let table: toml::Table = table.into_iter().map(normalize).collect::<Result<_, _>>()?;
        let read = |table: toml::Table| {
            let file_only = Settings::from_table(Overrides::default().merged_over(table.clone())?)?;
            anyhow::Ok((file_only, self.overrides.over_file(table)?))
        };
        let (file_only, settings) = read(table.clone()).map_err(|error| {
            // If several settings are invalid, removing one only changes the error.
            let has_other_error = |rest| read(rest).is_err_and(|other| other.to_string() != error.to_string());
            let line = error_line::line(&text, &table, |rest| read(rest).is_ok());
            at_line(line.or_else(|| error_line::line(&text, &table, has_other_error)), &error)
        })?;
        if file_only.own.hold_secret() {
            secret::check(path).map_err(in_file)?;
        }
        Ok(settings)
    }

    /// Returns the JSON schema of the config file.
    pub(crate) fn schema() -> serde_json::Value {
        schema::of(&options())
    }
}

impl Overrides {
    /// Merges the flags and variables over the file's settings, and validates the result.
    ///
    /// # Errors
    /// A setting is unknown or out of range.
    fn over_file(&self, table: toml::Table) -> anyhow::Result<Settings> {
        let settings = Settings::from_table(self.merged_over(table)?)?;
        settings.node.check()?;
        settings.own.check().map_err(anyhow::Error::msg)?;
        Ok(settings)
    }

    fn merged_over(&self, table: toml::Table) -> anyhow::Result<toml::Table> {
        let options = options();
        let mut merged = toml::Table::new();
        for (name, value) in table {
            let option = option_named(&options, &name, &value)?;
            let previous = merged.insert(option.get_id().to_string(), value);
            anyhow::ensure!(previous.is_none(), "`{name}` is set twice, under different names");
        }
        let overrides = toml::Table::try_from(self)?;
        for group in GROUPS {
            if group.iter().any(|name| overrides.contains_key(*name)) {
                merged.retain(|name, _| !group.contains(&name));
            }
        }
        merged.extend(overrides);
        for (name, value) in &mut merged {
            if let Some((_, message)) = unknown::misplaced(name, value, &options) {
                anyhow::bail!(message);
            }
            if let toml::Value::Array(items) = value {
                values::clean_list(name, items)?;
            }
        }
        Ok(merged)
    }
}

fn option_named<'o>(options: &'o Command, name: &str, value: &toml::Value) -> anyhow::Result<&'o Arg> {
    names::find(options, name).ok_or_else(|| anyhow::Error::msg(unknown::setting(name, value, options)))
}

/// Parses a value of the config file as its flag would.
fn normalized(options: &Command, name: &str, value: toml::Value) -> anyhow::Result<toml::Value> {
    let option = option_named(options, name, &value)?;
    let shown = without_user(&value.to_string());
    file_values::normalize::<Overrides>(options, option, value)
        .map_err(|cause| anyhow::anyhow!("`{name}` is {shown}: {cause}"))
}

/// With lanes, `updaters` only bounds how many repairs and refreshes are queued at a time.
const BACKGROUND_UPDATERS: i64 = 16;

fn describe(error: &anyhow::Error) -> String {
    format!("{error:#}").trim_end().to_owned()
}

impl Settings {
    fn from_table(table: toml::Table) -> anyhow::Result<Self> {
        let of_node = node_names();
        let (mut node, own): (toml::Table, toml::Table) =
            table.into_iter().partition(|(name, _)| of_node.contains(name));
        let is_ipv6 = node.get("advertise").and_then(toml::Value::as_str).is_some_and(|text| text.starts_with('['));
        let wildcard = if is_ipv6 { "[::]" } else { "0.0.0.0" };
        let dual_stack = !node.contains_key("listen");
        node.entry("listen").or_insert_with(|| format!("{wildcard}:{PORT}").into());
        let lanes = !node.contains_key("updaters");
        node.entry("updaters").or_insert(BACKGROUND_UPDATERS.into());
        let mut settings = Self { node: NodeConfig { dual_stack, lanes, ..node.try_into()? }, own: own.try_into()? };
        settings.own.provider.web.explicit_refresh.clone_from(&settings.node.refresh);
        if settings.own.provider.git.is_some() && settings.node.refresh.is_empty() {
            let mut policy = refresh_of_mirrors();
            settings.node.refresh.insert(String::new(), policy);
            // Files may not be validated at request time, so idle ones have to be polled too.
            policy.idle = None;
            let folders = settings.own.provider.files_prefix.iter().flatten();
            settings.node.refresh.extend(folders.map(|folder| (format!("{}/", folder.trim_matches('/')), policy)));
            // Mirrors are not polled. Invalid ones are reported later.
            for mirror in settings.own.provider.web.mirrors(&[]).unwrap_or_default() {
                settings.node.refresh.insert(format!("{}/", mirror.name), RefreshPolicy::every(Duration::ZERO));
            }
        }
        Ok(settings)
    }

    /// Renders the settings as a config file, without secrets.
    pub(crate) fn to_text(&self) -> anyhow::Result<String> {
        let mut table = toml::Table::try_from(&self.node)?;
        if self.node.lanes {
            table.remove("updaters");
        }
        table.extend(toml::Table::try_from(self.own.without_secrets())?);
        Ok(toml::to_string(&table)?)
    }
}

/// Returns the default refresh policy for git. A refresh costs one origin request per repository, and backs off for
/// repositories that do not change or are idle. Requests validate their mirror, so polling only keeps it warm.
fn refresh_of_mirrors() -> RefreshPolicy {
    let mut policy = RefreshPolicy::every(MIRRORS_REFRESHED);
    policy.min = Some(MIRRORS_REFRESHED_MIN);
    policy.max = Some(MIRRORS_REFRESHED_MAX);
    policy.idle = Some(MIRRORS_REFRESHED_IDLE);
    policy
}

/// Returns the field names of [`NodeConfig`].
fn node_names() -> Vec<String> {
    let fields = serde_json::to_value(NodeConfig::default()).expect("settings are plain data");
    fields.as_object().expect("a struct has fields").keys().cloned().collect()
}

/// Returns the options that a file may set: those of a node, plus the global log filter.
fn options() -> Command {
    let log = Arg::new("log").help("Log filter, as for --log, which overrides it");
    assign_parsers(Overrides::augment_args(Command::new("settings"))).arg(log)
}

#[cfg(test)]
mod tests {
    use datad_gossip::Credentials;
    use serde_json::Value;

    use super::*;
    use crate::cli::provider::Origin;

    fn overrides(arguments: &[&str]) -> Overrides {
        clap::FromArgMatches::from_arg_matches(&options().no_binary_name(true).try_get_matches_from(arguments).unwrap())
            .unwrap()
    }

    fn merged(arguments: &[&str], file: &str) -> Settings {
        overrides(arguments).over_file(file.parse().unwrap()).unwrap()
    }

    fn read(arguments: &[&str], file: &str) -> Result<Settings, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("file.toml");
        std::fs::write(&config, file).unwrap();
        Sources { config: Some(config), overrides: overrides(arguments) }.read()
    }

    #[test]
    fn every_field_of_a_nodes_config_is_an_option() {
        let has_flag = |name: &str| options().get_arguments().any(|option| option.get_id() == name);
        let missing: Vec<_> = node_names().into_iter().filter(|name| !has_flag(name)).collect();
        assert!(missing.is_empty(), "no flag sets {missing:?}");
    }

    #[test]
    fn flags_replace_settings_of_the_file_one_by_one() {
        let file = "name = \"a\"\nreplicas = 3\nrepair-delay = \"2s\"\nseeds = [\"x:1\"]\nfiles = \"/srv\"\n";
        let Settings { node, own } = merged(&["--replicas", "1", "--weight", "50"], file);
        assert_eq!((node.replicas, node.weight, node.repair_delay), (1, 50, Duration::from_secs(2)));
        assert_eq!(node.seeds, ["x:1"]);
        assert_eq!(own.node_name().unwrap().as_str(), "a");
        assert_eq!(own.origin().unwrap(), Origin::Files { source: "/srv".into(), key_depth: None, hidden: false });
    }

    #[test]
    fn freshness_and_limits_read_the_same_in_a_file_and_on_the_command_line() {
        let file = r#"
            [refresh]
            "" = { interval = "1h", min = "5m", max = "1day" }
            "github.com/" = { interval = "10m" }
            [origin_limits]
            "github.com/" = { concurrency = 4, per_second = 0.5 }
            "gitlab.com/" = { per_second = 2.0 }
        "#;
        let arguments = [
            "--refresh",
            "1h:5m..1d,github.com/=10m",
            "--origin-limits",
            "github.com/=4@0.5",
            "--origin-limits",
            "gitlab.com/=@2",
        ];
        let overrides = merged(&arguments, "").node;
        assert_eq!(overrides, merged(&[], file).node);
        assert_eq!((overrides.refresh.len(), overrides.origin_limits.len()), (2, 2));
        assert_eq!(overrides, merged(&arguments, "refresh = { x = { interval = \"1s\" } }").node);
        assert!(matches!(read(&["--refresh", "1h:2h..3h"], ""), Err(Failure::Usage(_))));
    }

    #[test]
    fn a_choice_of_data_or_membership_replaces_all_such_settings_in_the_file() {
        let file =
            "files = \"/srv\"\nkey_depth = 2\ntls_cert = \"c\"\ntls_key = \"k\"\ntls_ca = \"a\"\nseed = [\"x:1\"]";
        let key = "0".repeat(64);
        let settings = merged(&["--git", "https://{key}.git", "--cluster-key", &key, "--seed", "y:2,z:3"], file);
        assert_eq!(
            settings.own.origin().unwrap(),
            Origin::Git {
                template: "https://{key}.git".into(),
                others: Vec::new(),
                cache_bytes: None,
                ssh_config: None
            }
        );
        assert!(matches!(settings.own.credentials().unwrap(), Credentials::ClusterKey(_)));
        assert_eq!(settings.node.seeds, ["y:2", "z:3"]);
    }

    #[test]
    fn the_printed_settings_can_be_read_again_and_have_no_secret() {
        let key = "0123456789abcdef".repeat(4);
        let settings = merged(&["--repairs", "2", "--refresh", "a/=1h", "--requests-max", "7"], "");
        let own = OwnOptions { cluster_key: Some(key.clone()), ..settings.own.clone() };
        let text = Settings { own, ..settings }.to_text().unwrap();
        assert!(!text.contains(&key), "{text}");
        let again = merged(&[], &text);
        assert_eq!((again.node.repairs, again.node.refresh.len(), again.own.requests_max), (2, 1, Some(7)));
    }

    #[test]
    fn a_file_may_have_no_other_settings() {
        let error = overrides(&[]).over_file("replica = 3".parse().unwrap()).err().unwrap().to_string();
        assert!(error.contains("`replica`") && error.contains("replicas"), "{error}");
        for wrong in ["replicas = \"many\"", "replicas", "seed = [\"a:1\"]\nseeds = [\"a:1\"]"] {
            assert!(matches!(read(&[], wrong), Err(Failure::Usage(_))), "{wrong}");
        }
    }

    #[test]
    fn a_mistake_in_the_file_is_named_with_its_line() {
        for (file, line) in [
            ("name = \"a\"\n\nreplica = 3\n", 3),
            ("replicas = 2\nrepair_delay = \"soon\"", 2),
            ("# a comment\nupdaters = 0\nweight = 1", 2),
            ("weight = 1\n[refresh]\n\"\" = { interval = 5 }", 2),
            ("weight = 1\nweight = \n", 2),
        ] {
            let Err(Failure::Usage(message)) = read(&[], file) else { panic!("{file:?} was accepted") };
            let is_named =
                message.contains(&format!("file.toml:{line}: ")) || message.contains(&format!("line {line}"));
            assert!(is_named, "{file:?}: {message}");
        }
        let Err(Failure::Usage(message)) = read(&["--updaters", "0"], "weight = 1") else { panic!("accepted") };
        assert!(!message.contains("file.toml"), "{message}");
        assert!(read(&["--updaters", "1"], "updaters = 0").is_ok(), "the flag replaces it");
    }

    #[test]
    fn a_setting_below_a_table_is_an_error() {
        for table in ["refresh", "prefix_replicas", "prefix-replicas", "origin_limits"] {
            for line in ["replicas = 3", "repair-delay = '1m'", "auth = 'tokens'", "log = 0", "mirror.npm.url = 'a'"] {
                let Err(Failure::Usage(message)) = read(&[], &format!("weight = 1\n[{table}]\n\n{line}")) else {
                    panic!("[{table}] has accepted {line}")
                };
                assert!(message.contains("file.toml:4: ") && message.contains("is a setting"), "{message}");
            }
        }
        for table in
            ["refresh.'a/'", "origin_limits.'a/'", "mirror", "mirror.npm", "git_origin", "cache_rule", "profile"]
        {
            assert!(read(&[], &format!("[{table}]\nreplicas = 3")).is_err(), "{table}");
        }
        assert!(read(&["--refresh", "files=1h"], "").is_err() && read(&[], "refresh = 'files=1h'").is_err());
        assert!(read(&["--refresh", "files/=1h"], "[prefix_replicas]\n'replicas/' = 3\nnpm = 3").is_ok());
    }

    /// Validates `value` against the subset of JSON Schema that the settings use.
    fn is_valid(schema: &Value, value: &Value) -> bool {
        let more = &schema["additionalProperties"];
        let referred = |name: &str| {
            let pattern = format!("^{}$", name.replace(['-', '_'], "[-_]"));
            schema.pointer(schema["patternProperties"][pattern]["$ref"].as_str()?.strip_prefix('#')?)
        };
        let fits = |(name, value): (&String, &Value)| match schema["properties"].get(name).or_else(|| referred(name)) {
            Some(schema) => is_valid(schema, value),
            None => more.is_object() && is_valid(more, value),
        };
        schema::types(schema).into_iter().any(|kind| match kind {
            "object" => value.as_object().is_some_and(|table| table.iter().all(fits)),
            "array" => value.as_array().is_some_and(|list| list.iter().all(|item| is_valid(&schema["items"], item))),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            "integer" => value.is_u64(),
            "number" => value.is_number(),
            other => panic!("{other}"),
        })
    }

    #[test]
    fn the_schema_accepts_what_a_node_accepts() {
        let schema = Sources::schema();
        let is_valid =
            |file: &str| is_valid(&schema, &serde_json::to_value(file.parse::<toml::Table>().unwrap()).unwrap());
        let refresh = ["--refresh", "1h:5m..1d", "--origin-limits", "a/=4@0.5", "--prefix-replicas", "b/=3"];
        let all = merged(&[&refresh[..], &["--git", "https://{key}.git", "--allow", "a/*"]].concat(), "");
        assert!(is_valid(&all.to_text().unwrap()));
        for good in
            ["repair-delay = \"1s\"", "seed = [\"a:1\"]", "allow = [\"a/*\"]", "refresh = { a = { jitter = 0.5 } }"]
        {
            assert!(is_valid(good) && merged(&[], good).to_text().is_ok(), "{good}");
        }
        assert!(is_valid("request_timeout = '1s'\nfiles_hidden = true\nprivate_origins = false"));
        assert!(is_valid("seeds = 'a:1'\nrefresh = '5m'\ndisk_high = '90%'\nblock_bytes = '8MiB'"));
        for wrong in ["replica = 3", "replicas = \"3\"", "seeds = 1", "refresh = { a = { every = \"1h\" } }"] {
            assert!(!is_valid(wrong), "{wrong}");
        }
    }

    #[test]
    fn a_setting_out_of_its_range_is_refused_with_the_range() {
        for (name, value, range) in [
            ("replicas", "0", "1 to 8"),
            ("repairs", "2000", "1 to 1,024"),
            ("mass_failure_share", "1.5", "0.0 to 1.0"),
            ("requests_max", "0", "1 to 1000000"),
        ] {
            let flag = format!("--{}={value}", name.replace('_', "-"));
            for settings in [read(&[&flag], ""), read(&[], &format!("{name} = {value}"))] {
                let Err(Failure::Usage(message)) = settings else { panic!("{name} = {value} was accepted") };
                assert!(message.contains(&format!("`{name}` is {value}")) && message.contains(range), "{message}");
            }
        }
        let Err(Failure::Usage(message)) = read(&[], "key_depth = 0") else { panic!("a depth of 0 was accepted") };
        assert!(message.contains("`key_depth` is 0"), "{message}");
    }

    #[test]
    fn mirrors_of_git_are_refreshed_by_default() {
        let of_all = |arguments: &[&str]| merged(arguments, "").node.refresh.get("").map(|policy| policy.interval);
        let git = ["--git", "https://{key}.git"];
        assert_eq!(of_all(&git), Some(Duration::from_secs(300)));
        let idle = |more: &[&str], prefix: &str| merged(&[&git[..], more].concat(), "").node.refresh[prefix].idle;
        assert_eq!(idle(&[], ""), Some(Duration::from_secs(86_400)));
        assert_eq!(idle(&["--refresh", "5m:1m..1h"], ""), None);
        assert_eq!(idle(&["--files", "/srv", "--files-prefix", "dist"], "dist/"), None);
        assert_eq!(of_all(&[&git[..], &["--refresh", "0s"]].concat()), Some(Duration::ZERO));
        assert_eq!(of_all(&[&git[..], &["--refresh", "a/=1h"]].concat()), None);
        assert_eq!(of_all(&["--files", "/f"]), None);
    }
}

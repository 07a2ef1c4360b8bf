//! The options that choose the data source, and the construction of the provider.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use anyhow::Context;
use clap::{Args, ValueEnum};
use datad_gossip::{
    internal::api,
    key::Key,
    provider::{Provider, RemovalPolicy},
    providers::{
        AllowList, ByPrefix, Exec, ExecConfig, Files, FilesConfig, Git, GitConfig, OriginCredentials, UpstreamUrls,
        files::{BlockConfig, Symlinks},
        git::PushPolicy,
        mirror::{CacheRule, Mirror, MirrorConfig, expiring, open_store},
    },
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    block_options::BlockOptions,
    failure::Failure,
    git_options::MirrorOptions,
    lifeline::this_program,
    limits,
    mirror_options::{HttpOptions, HttpPolicy, MirrorSpec},
    secret,
    store_options::StoreOptions,
};

/// How long `dev` serves the files of a directory without a check, so that an edit shows within a second.
pub(crate) const EDITED_MAX_AGE: Duration = Duration::from_millis(500);

#[derive(Args, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ProviderOptions {
    /// Mirror git repositories from this URL template, such as `https://github.com/{key}.git`,
    /// `ssh://git@host/{key}.git` or `https://{key}.git` (keys begin with the host)
    #[arg(long, env = "DATAD_GIT", value_name = "TEMPLATE", hide_env_values = true)]
    pub(crate) git: Option<String>,
    /// Cache files from a directory, an S3 bucket (`s3://bucket/path`) or a web server (`https://host/path`)
    #[arg(long, env = "DATAD_FILES", value_name = "URL_OR_DIR", hide_env_values = true)]
    pub(crate) files: Option<String>,
    /// With --git and --files: keys below these folders are files, all others are repositories
    #[arg(long, env = "DATAD_FILES_PREFIX", value_name = "FOLDER", num_args = 1.., value_delimiter = ',')]
    pub(crate) files_prefix: Option<Vec<String>>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) web: HttpOptions,
    /// Fetch and store keys with an external program, run as `PROGRAM has|keys|update|remove|describe KEY`; see
    /// docs/exec.md
    #[arg(long, env = "DATAD_EXEC", value_name = "PROGRAM", conflicts_with_all = ["git", "files"])]
    pub(crate) exec: Option<String>,
    /// With --exec: serve the data from a folder, `http://127.0.0.1:PORT/` or `unix:SOCKET`. Paths are relative to the
    /// program's working directory [default: that directory]
    #[arg(long, env = "DATAD_DATA_URL", value_name = "URL")]
    pub(crate) data_url: Option<String>,
    /// With --files or --exec: number of leading path components that form a key. Files of one key are fetched and
    /// replicated together [default: each file is a key]
    #[arg(long, env = "DATAD_KEY_DEPTH", value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) key_depth: Option<u16>,
    /// With --files DIR: also serve hidden files and folders, such as .git and .env
    #[arg(long, env = "DATAD_FILES_HIDDEN", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) files_hidden: Option<bool>,
    /// With --files DIR: where symbolic links may point [default: folder with --auth or --allow, otherwise source]
    #[arg(long, env = "DATAD_FILES_SYMLINKS", value_name = "SCOPE")]
    pub(crate) files_symlinks: Option<SymlinkScope>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) blocks: BlockOptions,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) store: StoreOptions,
    /// With --git: how to handle pushes, LFS uploads and LFS locks [default: redirect]
    #[arg(long, env = "DATAD_GIT_PUSH", value_name = "MODE")]
    pub(crate) git_push: Option<PushMode>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) mirrors: MirrorOptions,
    /// With --git: use another template for keys that begin with PREFIX, such as
    /// `git.corp/=ssh://git@git.corp/{key}.git`. Here `{key}` is the rest of the key
    #[arg(long, env = "DATAD_GIT_ORIGIN", value_name = "PREFIX=TEMPLATE", num_args = 1.., value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    pub(crate) git_origin: Option<Vec<String>>,
    /// With --git: size of the pack cache, which lets identical clones share one git process. 0 disables it
    /// [default: 1GiB, and never more than a tenth of the free space]
    #[arg(long, env = "DATAD_GIT_CACHE_BYTES", value_name = "SIZE")]
    pub(crate) git_cache_bytes: Option<u64>,
    /// With --git: ssh_config(5) file for ssh origins, with keys, known hosts and proxies [default: the user's and the
    /// system's configuration]
    #[arg(long, env = "DATAD_GIT_SSH_CONFIG", value_name = "FILE")]
    pub(crate) git_ssh_config: Option<PathBuf>,
    /// File with credentials for origins, readable only by its owner: a netrc file, or lines of `HOST USER PASSWORD`,
    /// `HOST bearer: TOKEN`, `HOST helper COMMAND` and, for git, `HOST app ID KEY_FILE`. The variable may contain the lines instead of a
    /// path
    #[arg(long, env = "DATAD_ORIGIN_CREDENTIALS", value_name = "FILE", hide_env_values = true)]
    pub(crate) origin_credentials: Option<String>,
    /// If the origin is another cluster: the URLs of its nodes, for failover. Include the one that --git, --files or --mirror
    /// names; see docs/tiers.md
    #[arg(long, env = "DATAD_UPSTREAM_URLS", value_name = "URL", num_args = 1.., value_delimiter = ',')]
    pub(crate) upstream_urls: Option<Vec<String>>,
    /// PEM file with CA certificates to trust for origins, in addition to the system's. Applies to git, LFS, web servers and S3
    #[arg(long, env = "DATAD_ORIGIN_CA", value_name = "FILE")]
    pub(crate) origin_ca: Option<PathBuf>,
    /// Allow hosts taken from keys and redirects to resolve to loopback or private addresses. Configured hosts are
    /// always allowed
    #[arg(long, env = "DATAD_PRIVATE_ORIGINS", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) private_origins: Option<bool>,
    /// Fetch only keys that match a pattern, where `*` matches any text: `github.com/my-org/*` [default: all]
    #[arg(long, env = "DATAD_ALLOW", value_name = "PATTERN")]
    #[arg(num_args = 1.., value_delimiter = ',')]
    pub(crate) allow: Option<Vec<String>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SymlinkScope {
    /// Only below the folder that contains the link.
    Folder,
    /// Anywhere in the source directory.
    Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PushMode {
    /// Redirect the client to an HTTP(S) origin, unless it sends a token of this cluster.
    Redirect,
    /// Refuse, and explain how to push to the origin.
    Refuse,
}

/// The validated data source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Git {
        template: String,
        others: Vec<(String, String)>,
        cache_bytes: Option<u64>,
        ssh_config: Option<PathBuf>,
    },
    Files {
        source: String,
        key_depth: Option<usize>,
        hidden: bool,
    },
    /// Files below these folders, which end with a slash, and repositories.
    Both {
        git: Box<Origin>,
        files: Box<Origin>,
        folders: Vec<String>,
    },
    /// Mirrors below their names, and the source of all other keys.
    Mirrors {
        mirrors: Vec<MirrorSpec>,
        others: Option<Box<Origin>>,
    },
    Exec {
        program: String,
        data_url: Option<String>,
        key_depth: Option<usize>,
    },
}

impl Origin {
    /// Returns the single sources outside all mirrors.
    pub(crate) fn sources(&self) -> Vec<&Self> {
        match self {
            Self::Both { git, files, .. } => vec![git, files],
            Self::Mirrors { others, .. } => others.iter().flat_map(|others| others.sources()).collect(),
            one => vec![one],
        }
    }

    pub(crate) fn mirrors(&self) -> &[MirrorSpec] {
        if let Self::Mirrors { mirrors, .. } = self { mirrors } else { &[] }
    }

    /// Lists what `setup` can point clients at.
    pub(crate) fn listing(&self, public_url: Option<&url::Url>) -> Vec<api::Mirror> {
        let git = self.sources().into_iter().find_map(|source| {
            let Self::Git { template, others, .. } = source else { return None };
            let templates = others.iter().cloned().chain([(String::new(), template.clone())]);
            let mut git = api::Mirror::new("", "git");
            git.public_url = public_url.map(ToString::to_string);
            git.replaces.extend(templates.filter_map(|(prefix, template)| {
                let start = without_user(&template).split_once("{key}")?.0.to_owned();
                (start.contains(':') && !start.starts_with("file:")).then_some((start, prefix))
            }));
            Some(git)
        });
        let mirror = |spec: &MirrorSpec| {
            let mut mirror = api::Mirror::new(&spec.name, spec.kind.as_str());
            let url = url::Url::parse(&spec.url).ok();
            let has_lock_files = matches!(spec.kind.as_str(), "npm" | "pypi" | "cargo");
            mirror.origin = url.as_ref().filter(|_| has_lock_files).map(MirrorConfig::describe_origin);
            mirror.public_url = public_url.map(ToString::to_string);
            mirror.registry = url
                .filter(|_| mirror.kind == "oci")
                .map(|url| url[url::Position::BeforeHost..url::Position::AfterPort].to_owned());
            mirror
        };
        git.into_iter().chain(self.mirrors().iter().map(mirror)).collect()
    }
}

/// The credentials and policies for access to origins.
#[derive(Clone, Debug)]
pub(crate) struct Upstream {
    /// Shared with the running provider.
    credentials: OriginCredentials,
    urls: Option<UpstreamUrls>,
    /// Whether hosts from keys and redirects may be in private networks.
    private: bool,
    push: PushPolicy,
    blocks: BlockConfig,
    store: StoreOptions,
    web: HttpPolicy,
    mirrors: MirrorOptions,
    /// `None`: depends on the allow list.
    symlinks: Option<Symlinks>,
    /// Whether someone is probably editing the source directories, as under `dev`.
    pub(crate) is_edited: bool,
    /// The provider of repositories, once it runs with these settings.
    git: Arc<OnceLock<Weak<Git>>>,
}

impl Upstream {
    /// Confines symbolic links by default if clients have individual rights.
    pub(crate) fn with_rights(self, has_rights: bool) -> Self {
        Self { symlinks: self.symlinks.or(has_rights.then_some(Symlinks::WithinFolder)), ..self }
    }

    fn files_config(&self, source: &str, data: PathBuf, allow: AllowList, except: &[PathBuf]) -> FilesConfig {
        let mut config = FilesConfig::new(source, data);
        config.credentials = self.credentials.clone();
        config.private_origins = self.private;
        config.allow = allow;
        config.except = except.to_vec();
        config.symlinks = self.symlinks;
        config.upstream_urls.clone_from(&self.urls);
        config.commit_wait = Some(self.store.commit_wait());
        config
    }

    /// Returns the settings of a named mirror, or of `--files`.
    fn mirror_config(&self, mirror: Option<&MirrorSpec>, files: FilesConfig) -> MirrorConfig {
        let mut config = self.web.config(mirror, files);
        if self.is_edited && is_directory(&config.files.source) {
            config.rules.push(CacheRule::expiring("*", Some(EDITED_MAX_AGE)));
        }
        config
    }

    /// Applies the settings that all caches of files share.
    fn tune(&self, files: Files) -> Files {
        self.store.apply(files.with_blocks(self.blocks))
    }

    /// Returns whether `--origin-credentials` has any for a host.
    pub(crate) fn has_credentials(&self) -> bool {
        !self.credentials.hosts_except(&[]).is_empty()
    }

    /// Replaces the credentials of the running provider with those of `other`.
    pub(crate) fn take_credentials(&self, other: &Self) {
        self.credentials.replace(&other.credentials);
    }

    /// Gives the running provider the policy of `other` for stale git listings.
    pub(crate) fn take_stale_policy(&self, other: &Self) {
        if let Some(git) = self.git.get().and_then(Weak::upgrade) {
            git.set_stale_policy(other.mirrors.stale_policy());
        }
    }

    /// Returns the policy that `deleted=keep` sets for each key.
    fn removal_policy(&self) -> impl Fn(&Key) -> RemovalPolicy + use<> {
        let rules = self.web.rules.clone();
        move |key| CacheRule::removal_policy(&rules, key)
    }
}

impl ProviderOptions {
    /// Validates the combination of options.
    pub(crate) fn origin(&self) -> Result<Origin, Failure> {
        let folders = self.folders(None)?.into_iter().map(|folder| ("--files-prefix", folder));
        let prefixes = self.other_origins()?.into_iter().map(|(prefix, _)| ("--git-origin", prefix));
        let mirrors = self.web.mirrors(&Vec::from_iter(folders.chain(prefixes))).map_err(Failure::Usage)?;
        self.web.policy().map_err(Failure::Usage)?;
        match self.main_origin()? {
            others if !mirrors.is_empty() => Ok(Origin::Mirrors { mirrors, others: others.map(Box::new) }),
            _ if self.web.has_rules_for_files() && self.files.is_none() => {
                Err(Failure::Usage("--cache-rule requires --files or --mirror, except for deleted=keep".into()))
            }
            Some(origin) => Ok(origin),
            None => Err(Failure::Usage(
                "choose the data: --git 'https://{key}.git', --files with a directory or URL, --mirror KIND=URL, or \
                 --exec with a program"
                    .into(),
            )),
        }
    }

    /// Returns the source of the keys outside all mirrors.
    fn main_origin(&self) -> Result<Option<Origin>, Failure> {
        let invalid = |text: &str| Err(Failure::Usage(text.into()));
        let key_depth = self.key_depth.map(usize::from);
        let origin = match (&self.git, &self.files, &self.exec) {
            (Some(template), Some(source), None) if self.files_prefix.is_some() => {
                let folders = self.folders(key_depth)?;
                Ok(Origin::Both { git: self.git(template)?.into(), files: self.files(source).into(), folders })
            }
            _ if self.files_prefix.is_some() => invalid("--files-prefix requires both --git and --files"),
            (None, _, None) if self.data_url.is_some() => invalid("--data-url requires --exec"),
            (None, ..) if self.git_origin.is_some() => invalid("--git-origin requires --git"),
            (_, None, _) if self.files_hidden.is_some() => invalid("--files-hidden requires --files"),
            (_, None, None) if self.key_depth.is_some() => {
                invalid("--key-depth requires --files or --exec; with --git each repository is a key")
            }
            (Some(template), None, None) => self.git(template),
            (None, Some(source), None) => Ok(self.files(source)),
            (None, None, Some(program)) => {
                Ok(Origin::Exec { program: program.clone(), data_url: self.data_url.clone(), key_depth })
            }
            (None, None, None) => return Ok(None),
            (Some(_), Some(_), None) => {
                invalid("--git and --files together need --files-prefix: the folders with files")
            }
            _ => invalid("--exec cannot be used together with --git or --files"),
        };
        origin.map(Some)
    }

    fn git(&self, template: &str) -> Result<Origin, Failure> {
        let cache_bytes = self.git_cache_bytes;
        let ssh_config = self.git_ssh_config.clone();
        Ok(Origin::Git { template: template.to_owned(), others: self.other_origins()?, cache_bytes, ssh_config })
    }

    fn files(&self, source: &str) -> Origin {
        let key_depth = self.key_depth.map(usize::from);
        let hidden = self.files_hidden.unwrap_or_default();
        Origin::Files { source: source.to_owned(), key_depth, hidden }
    }

    /// Returns the folders of `--files-prefix`, each with a slash at its end.
    fn folders(&self, key_depth: Option<usize>) -> Result<Vec<String>, Failure> {
        let checked = |text: &String| {
            let folder = Key::new(text.trim_matches('/')).map_err(|error| format!("--files-prefix {text}: {error}"))?;
            if key_depth.is_some_and(|depth| depth <= folder.components().count()) {
                return Err(format!("--key-depth must be greater than the depth of --files-prefix {folder}"));
            }
            Ok(format!("{folder}/"))
        };
        self.files_prefix.iter().flatten().map(checked).collect::<Result<_, _>>().map_err(Failure::Usage)
    }

    /// Returns the templates of `--git-origin`, by prefix.
    fn other_origins(&self) -> Result<Vec<(String, String)>, Failure> {
        let parse = |text: &String| {
            let parts = text.split_once('=').map(|(prefix, template)| (prefix.to_owned(), template.to_owned()));
            parts.ok_or_else(|| {
                Failure::Usage(
                    "--git-origin expects PREFIX=TEMPLATE, such as git.corp/=https://git.corp/{key}.git".into(),
                )
            })
        };
        self.git_origin.iter().flatten().map(parse).collect()
    }

    /// Reads the credentials and the CA file.
    pub(crate) fn upstream(&self) -> Result<Upstream, Failure> {
        let push = if self.git_push == Some(PushMode::Refuse) { PushPolicy::Refuse } else { PushPolicy::Redirect };
        let symlinks = self.files_symlinks.map(|scope| match scope {
            SymlinkScope::Folder => Symlinks::WithinFolder,
            SymlinkScope::Source => Symlinks::WithinSource,
        });
        let credentials = self.credentials()?;
        Ok(Upstream {
            urls: self.upstream_urls(&credentials)?,
            credentials,
            private: self.private_origins.unwrap_or_default(),
            push,
            blocks: self.blocks.config()?,
            store: self.store,
            web: self.web.policy().map_err(Failure::Usage)?,
            mirrors: self.mirrors.clone(),
            symlinks,
            is_edited: false,
            git: Arc::default(),
        })
    }

    fn upstream_urls(&self, credentials: &OriginCredentials) -> Result<Option<UpstreamUrls>, Failure> {
        let Some(urls) = self.upstream_urls.as_ref().filter(|urls| !urls.is_empty()) else { return Ok(None) };
        let urls = UpstreamUrls::parse(urls, credentials).map_err(|error| Failure::Usage(error.to_string()))?;
        let origin = self.origin()?;
        let by_prefix = self.other_origins()?;
        let others =
            origin.mirrors().iter().map(|spec| &spec.url).chain(by_prefix.iter().map(|(_, template)| template));
        if !self.git.iter().chain(&self.files).chain(others).any(|url| urls.contains(url)) {
            return Err(Failure::Usage(
                "--upstream-urls must include the host and port of --git, --files or a --mirror".into(),
            ));
        }
        Ok(Some(urls))
    }

    fn credentials(&self) -> Result<OriginCredentials, Failure> {
        let text = match (&self.origin_credentials, self.credentials_file()) {
            (_, Some(path)) => secret::read(path)?,
            (text, None) => text.clone().unwrap_or_default(),
        };
        let source = self.credentials_file().unwrap_or(Path::new("origin_credentials")).display();
        let credentials = OriginCredentials::parse(&text).with_context(|| source.to_string())?;
        let credentials = credentials.with_default_for(self.named_hosts());
        for warning in credentials.warnings().iter() {
            tracing::warn!("{source}: {warning}");
        }
        if !self.git.as_ref().is_some_and(|template| without_user(template).contains("://{key}")) {
            for host in credentials.hosts_except(&self.named_hosts()) {
                tracing::warn!(
                    "{source}: no origin is on {host}, so its line is unused unless cargo downloads from there"
                );
            }
        }
        let Some(path) = &self.origin_ca else { return Ok(credentials) };
        let option = || format!("--origin-ca {}", path.display());
        Ok(credentials.with_ca(&std::fs::read(path).with_context(option)?).with_context(option)?)
    }

    /// Lists the hosts of origins that the operator has spelled out, as opposed to those that a client can choose.
    fn named_hosts(&self) -> Vec<String> {
        let urls = self.git.iter().chain(&self.files).chain(self.git_origin.iter().chain(&self.web.mirror).flatten());
        let urls: Vec<_> = urls.filter_map(|text| Some(without_user(text).split_once("://")?.1.to_owned())).collect();
        let keys_have_hosts = urls.iter().any(|url| url.starts_with("{key}"));
        let all = urls.iter().chain(self.allow.iter().flatten().filter(|_| keys_have_hosts));
        let hosts = all.filter_map(|text| text.split(['/', ' ']).next());
        hosts.filter(|host| !host.contains(['{', '*', '?'])).map(str::to_owned).collect()
    }

    /// Returns the file with the credentials, unless the option has the credentials themselves.
    pub(crate) fn credentials_file(&self) -> Option<&Path> {
        self.origin_credentials.as_deref().filter(|text| !are_credentials(text)).map(Path::new)
    }

    /// Returns whether any option contains a password.
    pub(crate) fn hold_secret(&self) -> bool {
        [&self.git, &self.files]
            .into_iter()
            .flatten()
            .chain(self.git_origin.iter().chain(&self.web.mirror).flatten())
            .any(|url| has_user(url))
            || self.origin_credentials.as_deref().is_some_and(are_credentials)
    }

    /// Returns the options without their passwords.
    pub(crate) fn without_secrets(&self) -> Self {
        let bare = |text: &Option<String>| text.as_deref().map(without_user);
        let origin_credentials = self.origin_credentials.clone().filter(|text| !are_credentials(text));
        let git_origin = self.git_origin.as_ref().map(|all| all.iter().map(|text| without_user(text)).collect());
        let mirror = self.web.mirror.as_ref().map(|all| all.iter().map(|text| without_user(text)).collect());
        let web = HttpOptions { mirror, ..self.web.clone() };
        Self { git: bare(&self.git), web, files: bare(&self.files), git_origin, origin_credentials, ..self.clone() }
    }

    /// Converts the options to variables for a child process. Arguments would expose passwords to other users.
    pub(crate) fn to_variables(&self) -> anyhow::Result<Vec<(String, String)>> {
        fn text(value: &Value) -> String {
            match value {
                Value::String(text) => text.clone(),
                Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
                other => other.to_string(),
            }
        }
        let options = serde_json::to_value(self).context("an option is not valid UTF-8")?;
        let set = options.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        Ok(set.map(|(name, value)| (format!("DATAD_{}", name.to_ascii_uppercase()), text(value))).collect())
    }
}

pub(crate) fn is_directory(source: &str) -> bool {
    !source.contains("://") || source.starts_with("file://")
}

/// Returns whether `text` is inline credentials rather than a path.
pub(crate) fn are_credentials(text: &str) -> bool {
    text.trim().contains(char::is_whitespace) && !Path::new(text).exists()
}

/// Returns whether `text` is a URL with a user, and perhaps a password.
pub(crate) fn has_user(text: &str) -> bool {
    without_user(text) != text
}

/// Removes the user information from a URL, except a plain ssh user name.
pub(crate) fn without_user(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    // The `@` in an exempt pattern of --mirror does not end a user name.
    let (host, path) =
        rest.split_at(["/", " exempt="].iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len()));
    if scheme.ends_with("ssh") && host.rsplit_once('@').is_some_and(|(user, _)| !user.contains(':')) {
        return text.to_owned();
    }
    format!("{scheme}://{}{path}", host.rsplit_once('@').map_or(host, |(_, host)| host))
}

/// Opens the provider, which keeps its data in a folder of its own below `data`. Files below
/// `except` are never served. Blocks.
pub(crate) fn open(
    origin: Origin,
    allow: AllowList,
    upstream: Upstream,
    data: &Path,
    except: Vec<PathBuf>,
) -> anyhow::Result<Arc<dyn Provider>> {
    match origin {
        Origin::Git { template, others, cache_bytes, ssh_config } => {
            let mut config = GitConfig::new(template, data.join("git"));
            config.origins = others;
            config.allow = allow;
            config.credentials = upstream.credentials.clone();
            config.private_origins = upstream.private;
            config.serving_max = config.serving_max.min(limits::shares().exchanges);
            config.cache_bytes = cache_bytes.unwrap_or(config.cache_bytes);
            config.ssh_config = ssh_config;
            config.supervisor = this_program();
            config.upstream_urls.clone_from(&upstream.urls);
            config.push = upstream.push;
            upstream.mirrors.apply(&mut config);
            let git = Git::open(config).context("cannot serve git repositories")?;
            let git = git.with_stale_policy(upstream.mirrors.stale_policy());
            let git = Arc::new(git.with_removal_policy(upstream.removal_policy()));
            let _ = upstream.git.set(Arc::downgrade(&git));
            Ok(git)
        }
        Origin::Files { source, key_depth, hidden } => {
            let mut config = upstream.files_config(&source, data.join("files"), allow, &except);
            config.hidden = hidden;
            config.key_depth = key_depth;
            open_files(config, &upstream).context("cannot serve files")
        }
        Origin::Mirrors { mirrors, others } => {
            let others = others.map(|others| open(*others, allow.clone(), upstream.clone(), data, except.clone()));
            let configs = mirrors.iter().map(|spec| {
                // Another kind would misread the stored metadata.
                let folder = data.join("mirrors").join(format!("{}.{}", spec.name, spec.kind));
                let files = upstream.files_config(&spec.url, folder, allow.clone(), &except);
                upstream.mirror_config(Some(spec), files)
            });
            Ok(Arc::new(open_mirrors(configs, others.transpose()?, &upstream)?))
        }
        Origin::Both { git, files, folders } => {
            let git = open(*git, allow.clone(), upstream.clone(), data, except.clone())?;
            let files = open(*files, allow, upstream, data, except)?;
            let both = folders.into_iter().fold(ByPrefix::new(git), |both, folder| both.with(folder, files.clone()));
            Ok(Arc::new(both))
        }
        Origin::Exec { program, data_url, key_depth } => {
            let mut config = ExecConfig::new(program, data.join("exec"));
            config.allow = allow;
            config.key_depth = key_depth;
            config.supervisor = this_program();
            config.data_url = data_url.unwrap_or(config.data_url);
            let exec = Exec::open(config).context("cannot use the program")?;
            Ok(Arc::new(exec.with_removal_policy(upstream.removal_policy())))
        }
    }
}

fn open_mirrors(
    configs: impl Iterator<Item = MirrorConfig>,
    others: Option<Arc<dyn Provider>>,
    upstream: &Upstream,
) -> anyhow::Result<ByPrefix> {
    let mut mirrors = Vec::new();
    let mut stores = Vec::new();
    for config in configs {
        let name = config.name.clone().unwrap_or_default();
        let context = format!("cannot open the mirror {name}");
        if config.is_store() {
            stores.push((name + "/", Arc::new(upstream.tune(open_store(config).context(context)?))));
        } else {
            mirrors.push(Mirror::open(config).context(context)?.with_storage(|files| upstream.tune(files)));
        }
    }
    Ok(stores.into_iter().fold(Mirror::mount(mirrors, others), |all, (prefix, store)| all.with(prefix, store)))
}

fn open_files(config: FilesConfig, upstream: &Upstream) -> anyhow::Result<Arc<dyn Provider>> {
    if config.key_depth.is_none() && Files::is_web_source(&config.source) {
        let mirror = Mirror::open(upstream.mirror_config(None, config))?;
        return Ok(Arc::new(mirror.with_storage(|files| upstream.tune(files))));
    }
    let MirrorConfig { files, rules, .. } = upstream.mirror_config(None, config);
    Ok(Arc::new(expiring(upstream.tune(Files::open(files)?), rules)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_kind_of_data_is_required() {
        let git = ProviderOptions { git: Some("https://{key}.git".into()), ..ProviderOptions::default() };
        let files = ProviderOptions { files: Some(".".into()), key_depth: Some(2), ..ProviderOptions::default() };
        assert_eq!(
            git.origin().unwrap(),
            Origin::Git {
                template: "https://{key}.git".into(),
                others: Vec::new(),
                cache_bytes: None,
                ssh_config: None
            }
        );
        assert_eq!(files.origin().unwrap(), Origin::Files { source: ".".into(), key_depth: Some(2), hidden: false });
        let both = |folder: &str| ProviderOptions {
            files: files.files.clone(),
            files_prefix: Some(vec![folder.into()]),
            ..git.clone()
        };
        assert!(matches!(both("/a").origin(), Ok(Origin::Both { folders, .. }) if folders == ["a/"]));
        for invalid in [
            both("a/../b"),
            ProviderOptions { key_depth: Some(1), ..both("a") },
            ProviderOptions { files: None, ..both("a") },
            ProviderOptions::default(),
            ProviderOptions { files: files.files, ..git.clone() },
            ProviderOptions { key_depth: Some(1), ..git },
        ] {
            assert!(matches!(invalid.origin(), Err(Failure::Usage(_))));
        }
    }

    #[test]
    fn every_option_reaches_another_process() {
        let options = ProviderOptions {
            git: Some("g".into()),
            git_origin: Some(vec!["a/=b".into()]),
            git_cache_bytes: Some(7),
            git_ssh_config: Some("/x".into()),
            blocks: toml::from_str("block_threshold_bytes = 1\nblock_bytes = 2").unwrap(),
            files: Some("-odd name".into()),
            files_prefix: Some(vec!["a/".into(), "b".into()]),
            exec: Some("./mirror".into()),
            data_url: Some("unix:s".into()),
            key_depth: Some(3),
            files_hidden: Some(true),
            files_symlinks: Some(SymlinkScope::Source),
            git_push: Some(PushMode::Refuse),
            mirrors: toml::from_str(
                "git_max_age = '1s'\ngit_stale = 'refuse'\ngit_exclude_refs = ['refs/a']\ngit_fetch_by_id = false\n\
                 git_repo_depth = 2\ngit_export_subst = true",
            )
            .unwrap(),
            store: toml::from_str("files_memory_bytes = 1\nfiles_commit_wait = '1s'").unwrap(),
            web: toml::from_str("mirror.npm.url = 'http://a'\ncache_rule = ['* immutable']\npublic_url = 'http://b'")
                .unwrap(),
            origin_ca: Some("ca.pem".into()),
            upstream_urls: Some(vec!["http://a".into()]),
            private_origins: Some(true),
            origin_credentials: Some("host user password".into()),
            allow: Some(vec!["a/*".into(), "b".into()]),
        };
        let variables = options.to_variables().unwrap();
        let command = ProviderOptions::augment_args(clap::Command::new("x"));
        for argument in command.get_arguments() {
            let name = argument.get_env().unwrap().to_str().unwrap();
            assert!(variables.iter().any(|(variable, _)| variable == name), "{name} is missing");
        }
        assert!(variables.contains(&("DATAD_ALLOW".into(), "a/*,b".into())));
    }

    #[test]
    fn a_password_is_recognised_in_every_option_and_shown_nowhere() {
        let clean = ProviderOptions { git: Some("https://host/{key}@x".into()), ..ProviderOptions::default() };
        assert!(!clean.hold_secret());
        for options in [
            ProviderOptions { git: Some("https://me:canary@host/{key}".into()), ..ProviderOptions::default() },
            ProviderOptions { files: Some("https://canary@host/x".into()), ..ProviderOptions::default() },
            ProviderOptions { git_origin: Some(vec!["a/=https://canary@host/x".into()]), ..ProviderOptions::default() },
            ProviderOptions { origin_credentials: Some("host me canary".into()), ..clean },
        ] {
            assert!(options.hold_secret());
            let shown = serde_json::to_string(&options.without_secrets()).unwrap();
            assert!(!shown.contains("canary") && (shown.contains("https://host")), "{shown}");
        }
    }
}

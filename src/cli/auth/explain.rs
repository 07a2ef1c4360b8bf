//! `check --as`: explains a subject's rights. Rules apply to keys, so it first maps the path to a key, as a node would.

use std::path::Path;

use clap::Args;
use datad_gossip::{
    gateway::{Right, Rules, Subject},
    key::Key,
    providers::AllowList,
};

use crate::cli::{
    endpoint::in_path,
    failure::Failure,
    key_patterns::{self, KeySpelling},
    output,
    provider::{self, ProviderOptions},
    table::Table,
};

#[derive(Args)]
pub(crate) struct Whose {
    /// Show what this subject may do with KEY, and which line of --rules allows it. @NAME is a member of that group,
    /// and `anyone` is a client without credentials
    #[arg(long = "as", env = "DATAD_AS", value_name = "SUBJECT", requires = "key")]
    subject: Option<String>,
    /// A key, or the path of a request without its leading slash
    #[arg(value_name = "KEY", requires = "subject")]
    key: Option<Key>,
}

/// What a node makes of a path.
struct Target {
    key: Key,
    /// The key that decides who may read it: for an LFS object, its repository.
    acl_key: Key,
    /// Why the node would refuse to fetch it, whatever the rules say.
    refusal: Option<String>,
}

impl Whose {
    /// Prints the subject's rights. Returns `None` without `--as`.
    pub(crate) fn explain(&self, rules: Option<&Path>, options: &ProviderOptions) -> Result<Option<()>, Failure> {
        let (Some(name), Some(path)) = (&self.subject, &self.key) else { return Ok(None) };
        let file = rules.ok_or_else(|| usage("--as needs --rules FILE"))?;
        let spelling = KeySpelling::of(options);
        let rules = Rules::read_normalized(file, |pattern| spelling.normalize(pattern)).map_err(usage)?;
        let subject =
            (name != "anyone").then(|| Subject::new(name.as_str(), name.strip_prefix('@').map(str::to_owned)));
        let target = Target::of(path, options)?;
        let rights = Right::ALL.map(|right| {
            let (key, refusal) = match right {
                Right::Read => (&target.acl_key, target.refusal.as_ref()),
                Right::Pin if is_pattern(path) => (path, target.refusal.as_ref()),
                Right::Update | Right::Pin => (&target.key, target.refusal.as_ref()),
                Right::Drain | Right::Monitor => (&target.key, None),
            };
            let verdict = match (rules.decide(subject.as_ref(), right, key.as_str()), refusal) {
                (None, _) => "no".to_owned(),
                (Some(_), Some(reason)) if right == Right::Read => {
                    format!("no, unless a node still holds it: {reason}")
                }
                (Some(_), Some(reason)) => format!("no: {reason}"),
                (Some(line), None) => format!("yes, by {}:{line}", file.display()),
            };
            (right.name(), verdict)
        });
        let deny = subject.and_then(|subject| rules.decide_deny(&subject, target.key.as_str()));
        let deny = ("deny", deny.map_or_else(|| "no".to_owned(), |line| format!("yes, by {}:{line}", file.display())));
        let mapped =
            (target.acl_key != *path).then(|| ("key", format!("{} (rules are matched against this)", target.acl_key)));
        Ok(Some(output::line(&Table::of_pairs(mapped.into_iter().chain(rights).chain([deny])).text())?))
    }
}

impl Target {
    fn of(path: &Key, options: &ProviderOptions) -> Result<Self, Failure> {
        let allow = AllowList::new(key_patterns::allowed(options));
        if options.git.is_some() && !is_pattern(path) {
            let scratch = tempfile::tempdir().map_err(anyhow::Error::from)?;
            let provider = provider::open(options.origin()?, allow, options.upstream()?, scratch.path(), Vec::new())?;
            let key = provider.key_of(&format!("/{}", in_path(path))).map_err(usage)?;
            return Ok(Self { acl_key: provider.acl_key(&key), refusal: provider.may_fetch(&key).err(), key });
        }
        // The other providers are not opened: their directory or program may exist only on the nodes.
        let components = path.components().take(options.key_depth.map_or(usize::MAX, usize::from));
        let key = Key::new(components.collect::<Vec<_>>().join("/")).map_err(usage)?;
        let is_allowed = if is_pattern(&key) { allow.allows_any_of(key.as_str()) } else { allow.allows(&key) };
        Ok(Self { acl_key: key.clone(), refusal: (!is_allowed).then(|| "it is not on the allow list".to_owned()), key })
    }
}

fn is_pattern(key: &Key) -> bool {
    key.as_str().contains(['*', '?'])
}

fn usage(error: impl ToString) -> Failure {
    Failure::Usage(error.to_string())
}

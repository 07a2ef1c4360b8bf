//! Selects the template for a key. Pure.
//!
//! A prefix can override the default template, and is then removed from the key. With `git.corp/` and
//! `ssh://git@git.corp:2222/{key}.git`, the origin of `git.corp/a/b` is `ssh://git@git.corp:2222/a/b.git`.

use url::Url;

use super::template::{Remote, Template};
use crate::{
    key::{Key, KeyError},
    providers::git::config::GitError,
};

/// The validated templates of a provider.
#[derive(Clone)]
pub(crate) struct Origins {
    default: Template,
    /// The longest prefix first.
    overrides: Vec<(String, Template)>,
}

impl Origins {
    /// Parses the default template and its overrides. `private` allows hosts in keys to have private addresses.
    ///
    /// # Errors
    /// [`GitError::Template`] with the rule that is broken.
    pub(crate) fn parse(default: &str, overrides: &[(String, String)], private: bool) -> Result<Self, GitError> {
        let other = |(prefix, template): &(String, String)| {
            let invalid = |reason: &str| GitError::Template(format!("{prefix}: {reason}"));
            let is_prefix = prefix.strip_suffix('/').is_some_and(|name| Key::new(name).is_ok());
            if !is_prefix {
                return Err(invalid("expected a key prefix that ends with a slash"));
            }
            let template = Template::parse(template)?;
            if template.host_in_key() {
                return Err(invalid("the template for a prefix must name a host"));
            }
            Ok((prefix.clone(), template))
        };
        let mut overrides: Vec<(String, Template)> = overrides.iter().map(other).collect::<Result<_, _>>()?;
        overrides.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        Ok(Self { default: Template::parse(default)?.with_private(private), overrides })
    }

    /// Returns whether the first component of a key is a lower-case host name.
    pub(crate) fn host_in_key(&self) -> bool {
        self.default.host_in_key()
    }

    /// Returns a name for the origin of `key`: its prefix, its host, or else the empty string.
    pub(crate) fn name_of<'k>(&'k self, key: &'k Key) -> &'k str {
        let own =
            self.overrides.iter().find(|(prefix, _)| key.as_str().starts_with(prefix)).map(|(prefix, _)| &**prefix);
        own.or_else(|| key.components().next().filter(|_| self.host_in_key())).unwrap_or_default()
    }

    /// Returns each template with the prefix of its keys.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &Template)> {
        self.overrides.iter().map(|(prefix, template)| (prefix.as_str(), template)).chain([("", &self.default)])
    }

    /// Returns whether any template uses HTTP or HTTPS.
    pub(crate) fn is_any_http(&self) -> bool {
        self.default.is_http() || self.overrides.iter().any(|(_, template)| template.is_http())
    }

    /// Returns the remote of `key`.
    ///
    /// # Errors
    /// The key would escape from its template.
    pub(crate) fn remote(&self, key: &Key) -> Result<Remote, KeyError> {
        let with_own = self.overrides.iter().find_map(|(prefix, template)| {
            let rest = key.as_str().strip_prefix(prefix)?;
            Some(Key::new(rest).and_then(|rest| template.remote(&rest)))
        });
        with_own.unwrap_or_else(|| self.default.remote(key))
    }

    /// Returns the key whose origin is `url`, ignoring the scheme, the user and a `.git` suffix.
    pub(crate) fn name_in(&self, url: &Url) -> Option<String> {
        let with_own =
            self.overrides.iter().find_map(|(prefix, template)| Some(format!("{prefix}{}", template.name_in(url)?)));
        with_own.or_else(|| self.default.name_in(url))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origins(overrides: &[(&str, &str)]) -> Result<Origins, GitError> {
        let overrides: Vec<_> =
            overrides.iter().map(|(prefix, template)| ((*prefix).into(), (*template).into())).collect();
        Origins::parse("https://{key}.git", &overrides, false)
    }

    #[test]
    fn the_longest_prefix_decides_and_a_url_leads_back_to_its_key() {
        let origins = origins(&[
            ("git.corp/", "ssh://git@git.corp:2222/{key}.git"),
            ("git.corp/old/", "https://old.corp/svn/{key}"),
        ]);
        let origins = origins.unwrap();
        for (key, name, expected) in [
            ("github.com/org/repo", "github.com", "https://github.com/org/repo.git"),
            ("git.corp/a/b", "git.corp/", "ssh://git@git.corp:2222/a/b.git"),
            ("git.corp/old/b", "git.corp/old/", "https://old.corp/svn/b"),
            ("git.corporation.example/a", "git.corporation.example", "https://git.corporation.example/a.git"),
        ] {
            let key = Key::new(key).unwrap();
            let remote = origins.remote(&key).unwrap();
            assert_eq!(origins.name_of(&key), name, "one that is silent says nothing of another");
            assert_eq!(
                (remote.url.as_str(), remote.host_from_key),
                (expected, expected.ends_with(&format!("{key}.git")))
            );
            assert_eq!(origins.name_in(&Url::parse(expected).unwrap()).as_deref(), Some(key.as_str()));
        }
        assert!(origins.is_any_http() && origins.host_in_key());
    }

    #[test]
    fn a_prefix_is_whole_components_and_its_template_has_a_host() {
        for invalid in [("git.corp", "https://h/{key}"), ("/", "https://h/{key}"), ("a/", "https://{key}"), ("a/", "x")]
        {
            assert!(origins(&[invalid]).is_err(), "{invalid:?}");
        }
    }
}

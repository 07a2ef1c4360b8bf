//! The templates of a provider: which of them a key has. Pure.
//!
//! Most keys have the same one. Keys that begin with certain words may have others, for which the key is what follows:
//! with `git.corp/` and `ssh://git@git.corp:2222/{key}.git`, the origin of `git.corp/a/b` is
//! `ssh://git@git.corp:2222/a/b.git`.

use url::Url;

use super::template::{Remote, Template};
use crate::{
    key::{Key, KeyError},
    providers::git::config::GitError,
};

/// Checked templates.
#[derive(Clone)]
pub(crate) struct Origins {
    usual: Template,
    /// The longest prefix first.
    others: Vec<(String, Template)>,
}

impl Origins {
    /// Checks the operator's templates: the usual one, and others by prefix. `private`: whether hosts in keys may be in
    /// private networks.
    ///
    /// # Errors
    /// [`GitError::Template`] with the rule that is broken.
    pub(crate) fn parse(usual: &str, others: &[(String, String)], private: bool) -> Result<Self, GitError> {
        let other = |(prefix, template): &(String, String)| {
            let wrong = |reason: &str| GitError::Template(format!("{prefix}: {reason}"));
            let is_prefix = prefix.strip_suffix('/').is_some_and(|name| Key::new(name).is_ok());
            if !is_prefix {
                return Err(wrong("a prefix is the beginning of keys, with a slash at its end"));
            }
            let template = Template::parse(template)?;
            if template.host_in_key() {
                return Err(wrong("the key is what follows the prefix, so the template needs a host"));
            }
            Ok((prefix.clone(), template))
        };
        let mut others: Vec<(String, Template)> = others.iter().map(other).collect::<Result<_, _>>()?;
        others.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        Ok(Self { usual: Template::parse(usual)?.with_private(private), others })
    }

    /// Whether the first component of a key is a host; hosts are written in lower case.
    pub(crate) fn host_in_key(&self) -> bool {
        self.usual.host_in_key()
    }

    /// A name for the origin of `key`: its prefix, or the host if keys begin with one. Empty for all other keys.
    pub(crate) fn name_of<'k>(&'k self, key: &'k Key) -> &'k str {
        let own = self.others.iter().find(|(prefix, _)| key.as_str().starts_with(prefix)).map(|(prefix, _)| &**prefix);
        own.or_else(|| key.components().next().filter(|_| self.host_in_key())).unwrap_or_default()
    }

    /// Whether any key is fetched by HTTP.
    pub(crate) fn is_any_http(&self) -> bool {
        self.usual.is_http() || self.others.iter().any(|(_, template)| template.is_http())
    }

    /// The remote of `key`.
    ///
    /// # Errors
    /// The key would lead outside its template.
    pub(crate) fn remote(&self, key: &Key) -> Result<Remote, KeyError> {
        let with_own = self.others.iter().find_map(|(prefix, template)| {
            let rest = key.as_str().strip_prefix(prefix)?;
            Some(Key::new(rest).and_then(|rest| template.remote(&rest)))
        });
        with_own.unwrap_or_else(|| self.usual.remote(key))
    }

    /// The name of the key whose origin is `url`, whatever the scheme and user, and with or without `.git` at its
    /// end. `None` if no template makes such a URL.
    pub(crate) fn name_in(&self, url: &Url) -> Option<String> {
        let with_own =
            self.others.iter().find_map(|(prefix, template)| Some(format!("{prefix}{}", template.name_in(url)?)));
        with_own.or_else(|| self.usual.name_in(url))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origins(others: &[(&str, &str)]) -> Result<Origins, GitError> {
        let others: Vec<_> = others.iter().map(|(prefix, template)| ((*prefix).into(), (*template).into())).collect();
        Origins::parse("https://{key}.git", &others, false)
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
        for wrong in [("git.corp", "https://h/{key}"), ("/", "https://h/{key}"), ("a/", "https://{key}"), ("a/", "x")] {
            assert!(origins(&[wrong]).is_err(), "{wrong:?}");
        }
    }
}

//! Go modules. A refused version is dropped from the list, but go reads its `go.mod` to build the module graph.

use super::scheme::{IndexFormat, Refused, Release, Versions, is_same_semver, parse_semver};
use crate::providers::mirror::document::Editor;

pub(in crate::providers::mirror) struct Go;

impl Versions for Go {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        Some(file.strip_prefix("@v/")?.rsplit_once('.')?.0)
    }

    fn package(&self, typed: &str) -> String {
        typed
            .chars()
            .flat_map(|letter| {
                letter.is_ascii_uppercase().then_some('!').into_iter().chain([letter.to_ascii_lowercase()])
            })
            .collect()
    }

    fn is_version(&self, text: &str) -> bool {
        parse_semver(text).is_some()
    }

    fn covers(&self, ruled: &str, version: &str) -> bool {
        is_same_semver(ruled, version)
    }

    fn is_descriptor(&self, file: &str) -> bool {
        file.ends_with(".mod") || file.ends_with(".info")
    }

    fn meanings(&self, typed: &str) -> Vec<String> {
        vec![typed.replacen(" v", "@v", 1)]
    }

    fn index(&self) -> Option<&dyn IndexFormat> {
        Some(self)
    }
}

impl IndexFormat for Go {
    fn is_index(&self, package: &str, file: &str) -> bool {
        file.is_empty() && !package.starts_with("sumdb/")
    }

    fn list(&self, text: &str, _package: &str) -> Result<Vec<Release>, String> {
        Ok(lines(text).map(|(_, version)| Release::named(&version)).collect())
    }

    fn filter(&self, editor: &mut Editor<'_>, _package: &str, refused: &Refused) -> Result<(), String> {
        for (line, _) in lines(editor.text).filter(|(_, version)| refused.contains_key(version)) {
            editor.replace(line, "");
        }
        Ok(())
    }
}

fn lines(text: &str) -> impl Iterator<Item = (&str, String)> {
    text.split_inclusive('\n').filter_map(|line| Some((line, line.split_whitespace().next()?.to_owned())))
}

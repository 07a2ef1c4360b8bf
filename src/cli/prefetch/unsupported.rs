//! Recognizes the dependency files that `prefetch` cannot read. As lists of keys, they would send private names to an origin. Pure.

use datad_gossip::internal::syntax::lines;
use wildmatch::WildMatch;

pub(super) const ADVICE: &str = "expected a package-lock.json, uv.lock or Cargo.lock, or a list of keys. \
    For other files, pin a pattern such as 'pypi/*' and run the install once through the cluster; see docs/prefetch.md";

const NAMES: [&str; 11] = [
    "*requirements*.txt",
    "*requirements*.in",
    "constraints*.txt",
    "go.sum",
    "go.work.sum",
    "go.mod",
    "Gemfile*",
    "*.lockfile",
    "Pipfile*",
    "pyproject.toml",
    "environment.y*ml",
];
const LINES: [&str; 13] = [
    "* v* h1:*",
    "module *",
    "specs:",
    "DEPENDENCIES",
    "empty=*",
    "--hash=*",
    "--*index-url*",
    "-r *",
    "-e *",
    "* @ *://*",
    "<project*",
    "@EXPLICIT",
    "dependencies:",
];

pub(super) fn is_unsupported(file_name: &str, text: &str) -> bool {
    let patterns = LINES.map(WildMatch::new);
    let is_foreign = |line: &str| is_requirement(line) || patterns.iter().any(|pattern| pattern.matches(line));
    NAMES.iter().any(|name| WildMatch::new_case_insensitive(name).matches(file_name))
        || lines(text).any(|line| is_foreign(line.value().trim()))
}

/// Recognizes `NAME==VERSION` and its relatives, and `GROUP:ARTIFACT:VERSION=CONFIGURATION`.
fn is_requirement(line: &str) -> bool {
    let has_version = |operator: &&str| {
        line.split_once(operator).is_some_and(|(_, rest)| rest.trim_start().starts_with(|it: char| it.is_ascii_digit()))
    };
    let is_gradle = line.split_once('=').is_some_and(|(name, _)| name.matches(':').count() == 2);
    !line.contains('/') && (is_gradle || ["==", ">=", "<=", "~=", "!=", "<", ">"].iter().any(has_version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependency_files_are_told_from_lists_of_keys() {
        for text in [
            "secret\ndemo == 1.0",
            "a.test/m v1.0.0/go.mod h1:AA=",
            "GEM\r\n  specs:\r\n",
            "# Gradle\ng:a:1=compileClasspath",
        ] {
            assert!(is_unsupported("-", text), "{text}");
        }
        assert!(is_unsupported("dev-requirements.txt", "secret"));
        assert!(!is_unsupported(
            "list.txt",
            "# a==1\nrepo\nYQ==\ndt=10:00:00\nfiles/a==1\noci/app:1\nhttp://node:1/a?b=c"
        ));
    }
}

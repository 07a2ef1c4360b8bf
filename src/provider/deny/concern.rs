//! Decides whether a deny rule concerns something that a client may read. Pure.
//!
//! Rights name packages or paths, while a rule may name a version, a file of a package, or a package that only file names reveal.

use super::glob::{overlap, split_version};

/// Returns whether `rule` may deny a key that the pattern `readable` grants. `kind` is that of their mirror, or empty.
pub(crate) fn concerns(rule: &str, readable: &str, kind: &str) -> bool {
    let package = split_version(rule).map_or(rule, |(package, _)| package);
    let is_in_package = |files: &str| overlap(package, readable) || overlap(rule, &format!("{readable}{files}"));
    if overlap(rule, readable) {
        return true;
    }
    match kind {
        "npm" | "pypi" | "cargo" => is_in_package("/*"),
        "oci" | "hf" | "go" => is_in_package("/@*"),
        "maven" => overlap(&format!("{package}/*"), readable),
        "apt" | "conda" => {
            let (folder, _) = package.rsplit_once('/').unwrap_or_default();
            let is_file = rule.ends_with(".conda") || rule.ends_with(".tar.bz2") || rule.ends_with("deb");
            !is_file && overlap(&format!("{folder}/*"), readable)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_learns_of_the_rules_for_its_packages_and_of_no_others() {
        for (kind, readable, shown, hidden) in [
            (
                "npm",
                "npm/demo",
                "npm/Demo@1.0.1 npm/* npm/d*@1.* npm/demo/-/a.tgz *.tgz",
                "npm/demo2 npm/other@1 pypi/*",
            ),
            ("npm", "npm/@team/*", "npm/@team/a@1 npm/*", "npm/@secret/* npm/@teams/a"),
            ("oci", "oci/team", "oci/team:1 oci/*@sha256:ab oci/team/@tags/1", "oci/team/app oci/team/app:1"),
            ("maven", "maven/org/lib/*", "maven/org/lib@1.0 maven/org/lib maven/org/*", "maven/org/other@1.0"),
            ("apt", "apt/pool/*", "apt/xz-utils apt/xz-utils@5.6.0", "other/xz-utils apt/private/a_1_all.deb"),
            ("conda", "conda/main/*", "conda/demo@1 conda/main/demo", "conda/private/demo@1"),
            ("", "org/repo", "org/repo org/* *", "org/repo2 org/repo/secret"),
        ] {
            for rule in shown.split(' ') {
                assert!(concerns(rule, readable, kind), "{rule} for {readable}");
            }
            for rule in hidden.split(' ') {
                assert!(!concerns(rule, readable, kind), "{rule} for {readable}");
            }
        }
    }
}

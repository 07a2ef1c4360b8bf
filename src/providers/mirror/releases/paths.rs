//! The kinds whose versions are only recognized in paths.

use super::scheme::Versions;

/// Its keys are `REPOSITORY/@SECTION/REFERENCE`, like those of [`Hf`].
pub(in crate::providers::mirror) struct Oci;

impl Versions for Oci {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        file.split('/').nth(1)
    }

    fn is_version(&self, text: &str) -> bool {
        !text.is_empty() && text.strip_prefix("sha256:").is_none_or(|hex| hex.len() == 64)
    }

    /// Tags are often commits.
    fn covers(&self, ruled: &str, version: &str) -> bool {
        Hf.covers(ruled, version)
    }

    /// A client that has the layers requests only the tag.
    fn is_metadata(&self, file: &str) -> bool {
        file.starts_with("@referrers")
    }

    /// Clients drop the registry's host, and may add `library/`.
    fn meanings(&self, typed: &str) -> Vec<String> {
        let mut meanings = vec![typed.to_owned()];
        let without_host =
            typed.split_once('/').filter(|(host, rest)| host.contains(['.', ':']) && !rest.starts_with(['@', '*']));
        meanings.extend(without_host.map(|(_, image)| image.to_owned()));
        let image = without_host.map_or(typed, |(_, image)| image);
        if !image.contains('/') && !image.starts_with('*') {
            meanings.push(format!("library/{image}"));
        }
        meanings
    }
}

pub(in crate::providers::mirror) struct Hf;

impl Versions for Hf {
    /// The files of a model may be called anything.
    fn can_match(&self, rule: &str) -> bool {
        rule.contains("/@") || rule.contains('*') || super::scheme::is_plain(rule)
    }

    fn version<'f>(&self, package: &str, file: &'f str) -> Option<&'f str> {
        Oci.version(package, file)
    }

    fn is_version(&self, text: &str) -> bool {
        Oci.is_version(text)
    }

    /// A commit may be abbreviated.
    fn covers(&self, ruled: &str, version: &str) -> bool {
        ruled.len() >= 7
            && version.len() == 40
            && version.starts_with(ruled)
            && version.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    fn is_metadata(&self, file: &str) -> bool {
        !file.starts_with("@resolve")
    }
}

/// Its files are `pool/.../SOURCE/PACKAGE_VERSION_ARCHITECTURE.deb`. Advisories name the source package.
pub(in crate::providers::mirror) struct Apt;

impl Versions for Apt {
    fn in_file_name(&self, path: &str) -> Option<(Vec<String>, String)> {
        const SOURCES: [&str; 5] = [".orig", ".debian.tar", ".tar", ".diff.gz", ".dsc"];
        let mut names = path.rsplit('/');
        let (package, rest) = names.next()?.split_once('_')?;
        let version = match rest.rsplit_once('.')? {
            (stem, "deb" | "udeb" | "ddeb") => stem.split('_').next()?,
            _ => SOURCES.iter().find_map(|ending| rest.split_once(ending))?.0,
        };
        let source = names.next().filter(|source| names.next().is_some_and(|initial| source.starts_with(initial)));
        Some(([package].into_iter().chain(source).map(str::to_owned).collect(), version.to_owned()))
    }

    /// Reads `PACKAGE[:ARCHITECTURE]=[EPOCH:]VERSION`. The names of files have no epoch.
    fn meanings(&self, typed: &str) -> Vec<String> {
        let Some((package, version)) = typed.split_once(['=', '@']).filter(|_| !typed.contains('/')) else {
            return vec![typed.to_owned()];
        };
        vec![format!("{}@{}", package.split(':').next().unwrap_or(package), without_epoch(version))]
    }

    /// A version covers its revisions and its binary rebuilds.
    fn covers(&self, ruled: &str, version: &str) -> bool {
        without_epoch(version)
            .strip_prefix(ruled)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('-') || rest.starts_with("+b"))
    }
}

fn without_epoch(version: &str) -> &str {
    version.split_once(':').or(version.split_once("%3a")).map_or(version, |(_, rest)| rest)
}

/// Its files are `[CHANNEL/]PLATFORM/PACKAGE-VERSION-BUILD.conda`.
pub(in crate::providers::mirror) struct Conda;

impl Versions for Conda {
    fn in_file_name(&self, path: &str) -> Option<(Vec<String>, String)> {
        let mut names = path.strip_suffix(".conda").or(path.strip_suffix(".tar.bz2"))?.rsplitn(3, '/');
        let (package, version) = names.next()?.rsplit_once('-')?.0.rsplit_once('-')?;
        let in_channel = names.nth(1).map(|channel| format!("{channel}/{package}"));
        Some(([package.to_owned()].into_iter().chain(in_channel).collect(), version.to_owned()))
    }

    /// Reads `[CHANNEL/]PACKAGE=VERSION[=BUILD]`, for all builds.
    fn meanings(&self, typed: &str) -> Vec<String> {
        let parts = typed.split(['=', ' ']).filter(|part| !part.is_empty());
        vec![Vec::from_iter(parts.take(2)).join("@")]
    }
}

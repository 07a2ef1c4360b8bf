//! Decides which wheels and npm packages a platform such as `linux/amd64` can use. Pure.

use serde_json::Value;

/// The names of each system and architecture in images, wheels and npm.
const SYSTEMS: [&[&str]; 3] =
    [&["linux", "manylinux", "musllinux"], &["darwin", "macos"], &["windows", "win", "win32"]];
const ARCHITECTURES: [&[&str]; 7] = [
    &["amd64", "x86_64", "x64", "universal2", "universal", "intel"],
    &["arm64", "aarch64", "universal2"],
    &["386", "i686", "ia32", "win32"],
    &["arm", "armv7l", "armv6l"],
    &["ppc64le", "ppc64"],
    &["s390x"],
    &["riscv64"],
];

/// An empty list stands for all platforms.
pub(super) struct Platforms(Vec<Platform>);

struct Platform {
    system: &'static [&'static str],
    architecture: &'static [&'static str],
}

impl Platforms {
    pub(super) fn parse(names: &[String]) -> anyhow::Result<Self> {
        let mut platforms = Vec::new();
        for name in names {
            let mut parts = name.split('/');
            let system = parts.next().and_then(|part| SYSTEMS.into_iter().find(|names| names.contains(&part)));
            let architecture =
                parts.next().and_then(|part| ARCHITECTURES.into_iter().find(|names| names.contains(&part)));
            let Some((system, architecture)) = system.zip(architecture) else {
                anyhow::bail!(
                    "unknown --platform {name}; expected one such as linux/amd64, darwin/arm64 or windows/amd64"
                );
            };
            platforms.push(Platform { system, architecture });
        }
        Ok(Self(platforms))
    }

    pub(super) fn use_wheel(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|platform| platform.uses_wheel(name))
    }

    /// Returns whether a platform has none of these wheels.
    pub(super) fn need_source(&self, wheels: &[&str]) -> bool {
        self.0.is_empty() || self.0.iter().any(|platform| !wheels.iter().any(|name| platform.uses_wheel(name)))
    }

    pub(super) fn use_npm_entry(&self, entry: &Value) -> bool {
        self.0.is_empty()
            || self.0.iter().any(|it| allows(&entry["os"], it.system) && allows(&entry["cpu"], it.architecture))
    }
}

impl Platform {
    fn uses_wheel(&self, name: &str) -> bool {
        let tags = name.trim_end_matches(".whl").rsplit('-').next().unwrap_or_default();
        tags.split('.').any(|tag| {
            tag == "any"
                || self.system.iter().any(|it| tag.starts_with(it))
                    && self.architecture.iter().any(|it| tag.ends_with(it))
        })
    }
}

/// Ignores the exclusions in one of npm's lists.
fn allows(list: &Value, names: &[&str]) -> bool {
    let listed = Vec::from_iter(list.as_array().into_iter().flatten().filter_map(Value::as_str));
    listed.iter().all(|name| name.starts_with('!') || *name == "any") || listed.iter().any(|name| names.contains(name))
}

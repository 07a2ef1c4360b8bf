//! The built-in scenarios, and those in files.

use std::{fs, path::Path};

use super::{Script, ScriptError};

macro_rules! scenarios {
    ($folder:literal: $($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("../../", $folder, "/", $name, ".toml")))),*]
    };
}

/// Name and text of each.
pub const ALL: [(&str, &str); 23] = scenarios!["scenarios":
    "all-disks-full",
    "cascading-full-disks",
    "cut-of-ten-seconds",
    "fifty-join",
    "flapping-link",
    "hot-keys",
    "keeping-fresh",
    "lost-disk",
    "many-observers",
    "many-replicas",
    "mass-failure",
    "removed-members",
    "rolling-restart",
    "rotting-disks",
    "sick-nodes",
    "slow-node",
    "small-disks",
    "full-cache",
    "split-brain",
    "thundering-herd",
    "web-mirror",
    "zone-loss",
    "zone-rollout",
];

/// Regressions that drawn scripts seldom come close to.
const CORPUS: [(&str, &str); 15] = scenarios!["regressions":
    "copied-while-the-origin-waits",
    "copies-meet-updates",
    "cut-off-for-a-moment",
    "dead-known-to-one",
    "drain-during-a-scan",
    "joins-a-removal",
    "newest-copy-gone",
    "older-copy-comes-late",
    "push-in-an-outage",
    "refreshes-fail",
    "registry-fails-in-a-drain",
    "restarted-before-the-dead-were-listed",
    "slow-origin-beside-copies",
    "update-after-a-cancelled-fetch",
    "vouched-too-long-ago",
];
/// One of this number of seeds takes its script from the corpus.
const REVISITS: u64 = 13;

/// The script that has shown a defect before, if this seed runs one again with its own chance. Further defects tend to
/// lie close to those.
#[must_use]
pub fn revisited(seed: u64) -> Option<Script> {
    let (name, text) = seed.is_multiple_of(REVISITS).then(|| CORPUS[(seed / REVISITS) as usize % CORPUS.len()])?;
    Some(Script { name: name.to_owned(), seed: Some(seed), ..Script::parse(text).ok()? })
}

/// The scenario of that name, or in that file.
///
/// # Errors
/// There is none, or it cannot be run.
pub fn load(name: &str) -> Result<Script, ScriptError> {
    if let Some((name, text)) = ALL.iter().find(|(known, _)| *known == name) {
        let mut script = Script::parse(text)?;
        script.name = (*name).to_owned();
        return Ok(script);
    }
    let path = Path::new(name);
    if path.extension().is_none_or(|extension| extension != "toml") {
        let known: Vec<&str> = ALL.iter().map(|(name, _)| *name).collect();
        let hint = format!("there is no scenario `{name}`: give a .toml file, or one of {}", known.join(", "));
        return Err(ScriptError::new("", hint));
    }
    let text = fs::read_to_string(path).map_err(|error| ScriptError::new("", format!("{name}: {error}")))?;
    let mut script = Script::parse(&text).map_err(|error| ScriptError::new("", format!("{name}: {error}")))?;
    if script.name.is_empty() {
        script.name = path.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    }
    Ok(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_hundred_seeds_revisit_the_whole_corpus() {
        let mut names: Vec<String> = (1..=200).filter_map(revisited).map(|script| script.name).collect();
        names.sort();
        assert_eq!(names, CORPUS.map(|(name, _)| name));
    }

    #[test]
    fn every_scenario_can_be_run_and_has_a_description() {
        for (name, _) in ALL {
            let script = load(name).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(!script.about.is_empty(), "{name}");
        }
        assert!(load("no-such").unwrap_err().to_string().contains("split-brain"));
        assert!(load("no-such.toml").unwrap_err().to_string().contains("no-such.toml"));
    }
}

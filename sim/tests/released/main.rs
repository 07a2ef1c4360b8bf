//! The simulator's released flags, script settings and JSON fields still exist. Removing one needs an upgrade step.

use std::{fs, path::Path, process::Command};

use serde_json::{Deserializer, Value};

/// Runs the simulator and returns its standard error.
fn simulate(folder: &Path, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_datad-sim"));
    String::from_utf8(command.args(arguments.split(' ')).current_dir(folder).output().unwrap().stderr).unwrap()
}

/// Parses lines of `OWNER: NAME NAME ...`.
fn entries(list: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    list.lines()
        .map(|line| line.split_once(':').unwrap())
        .map(|(owner, names)| (owner, names.split_whitespace().collect()))
}

#[test]
fn released_flags_are_accepted() {
    let simulate = |arguments: &str| simulate(Path::new("."), arguments);
    let is_unknown = |arguments: &str| simulate(arguments).contains("unexpected argument");
    assert!(is_unknown("run --no-such-flag"));
    for (command, flags) in entries(include_str!("flags.txt")) {
        assert_eq!(simulate(&format!("{command} --help")), "");
        for flag in flags {
            // Nothing runs, because a required argument is missing.
            assert!(!is_unknown(&format!("{command} {flag}")), "{command} {flag}");
        }
    }
}

#[test]
fn released_script_settings_are_accepted() {
    toml::from_str::<datad_sim::Script>(include_str!("script.toml")).unwrap();
}

#[test]
fn released_json_fields_are_written() {
    let folder = tempfile::tempdir().unwrap();
    let crash = "[[fault]]\nat = '1s'\nfor = '2s'\nkind = 'crash'\nnodes = ['n1']";
    fs::write(folder.path().join("s.toml"), format!("lasts = '4s'\n[cluster]\nnodes = 3\n[traffic]\n{crash}")).unwrap();
    simulate(folder.path(), "run --scenario s.toml --seed 1 --report report --trace trace --history history");
    simulate(folder.path(), "sweep --scenario s.toml --seeds 1..2 --results results");
    for (file, pointers) in entries(include_str!("fields.txt")) {
        let text = fs::read_to_string(folder.path().join(file)).unwrap();
        let documents: Vec<Value> = Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect();
        for pointer in pointers {
            assert!(documents.iter().any(|document| document.pointer(pointer).is_some()), "{file} lacks {pointer}");
        }
    }
}

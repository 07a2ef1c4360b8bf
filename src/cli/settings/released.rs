//! Checks that the commands, flags, variables and settings of the last release still exist, unless the changelog has an upgrade step.

use std::{collections::BTreeSet, fs};

use clap::{Arg, Command, CommandFactory};

use super::{names, options};
use crate::cli::Cli;

fn flags_and_variables(option: &Arg) -> Vec<String> {
    let flags = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
    flags.map(|flag| format!("--{flag}")).chain(names::variable(option).map(str::to_owned)).collect()
}

/// Appends the names that `list` lacks.
fn record(program: &Command, list: &mut String) {
    let names_of = |command: &Command| BTreeSet::from_iter(command.get_arguments().flat_map(flags_and_variables));
    let commands = program.get_subcommands().filter(|command| !command.is_hide_set());
    let settings: BTreeSet<String> = options().get_arguments().flat_map(names::file_names).collect();
    for (owner, mut names) in
        commands.map(|command| (command.get_name(), names_of(command))).chain([("config", settings)])
    {
        let listed = list.lines().filter_map(|line| line.strip_prefix(owner)?.strip_prefix(':'));
        for name in listed.flat_map(str::split_whitespace).chain(["--help"]) {
            names.remove(name);
        }
        list.extend(Vec::from_iter(names).chunks(5).map(|names| format!("{owner}: {}\n", names.join(" "))));
    }
}

/// At a release, `DATAD_RECORD_RELEASE=1` adds the current names to the list.
#[test]
fn released_names_still_exist() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released/command-line.txt");
    let mut program = Cli::command();
    program.build();
    let mut list = fs::read_to_string(path).unwrap();
    if std::env::var_os("DATAD_RECORD_RELEASE").is_some() {
        record(&program, &mut list);
        fs::write(path, &list).unwrap();
    }
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (owner, released) = line.split_once(':').unwrap();
        let known: Vec<String> = match owner {
            "config" => options().get_arguments().flat_map(names::file_names).collect(),
            _ => program.find_subcommand(owner).expect(owner).get_arguments().flat_map(flags_and_variables).collect(),
        };
        for name in released.split_whitespace() {
            assert!(known.iter().any(|known| known == name), "`{owner}` no longer accepts {name}");
        }
    }
}

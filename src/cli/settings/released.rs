//! Checks that every released command, flag, environment variable and config file setting still exists.

use clap::{Arg, CommandFactory};

use super::{aliases, options};
use crate::cli::Cli;

fn flags_and_variables(option: &Arg) -> Vec<String> {
    let flags = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
    flags.map(|flag| format!("--{flag}")).chain(aliases::variables(option)).collect()
}

#[test]
fn released_names_still_exist() {
    let list = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released/command-line.txt");
    let mut program = Cli::command();
    program.build();
    for line in std::fs::read_to_string(list).unwrap().lines().filter(|line| !line.starts_with('#')) {
        let (owner, released) = line.split_once(':').unwrap();
        let known: Vec<String> = match owner {
            "config" => options().get_arguments().flat_map(aliases::file_names).collect(),
            _ => program.find_subcommand(owner).expect(owner).get_arguments().flat_map(flags_and_variables).collect(),
        };
        for name in released.split_whitespace() {
            assert!(known.iter().any(|known| known == name), "`{owner}` no longer accepts {name}; add an alias");
        }
    }
}

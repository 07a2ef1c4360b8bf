//! Checks that the commands and options mentioned in the documentation exist.

use std::collections::BTreeSet;

use clap::{CommandFactory, Parser};

use super::Cli;

/// Options in the documents that belong to other programs, or to the simulator.
const OF_OTHERS: &[&str] = &[
    "--all-features",
    "--base-name",
    "--bench",
    "--bundle-uri",
    "--cfg",
    "--channel",
    "--column",
    "--deepen",
    "--depth",
    "--example",
    "--features",
    "--filter",
    "--find-links",
    "--format",
    "--ignored",
    "--include-ignored",
    "--input",
    "--lib",
    "--locked",
    "--manifest-path",
    "--namespace",
    "--negotiate-only",
    "--no-block",
    "--no-fail-fast",
    "--no-tags",
    "--nocapture",
    "--numstat",
    "--patch",
    "--plaintext",
    "--profile",
    "--pull",
    "--rebase",
    "--release",
    "--report",
    "--repository",
    "--rounds",
    "--scenario",
    "--seed",
    "--seeds",
    "--shallow-exclude",
    "--shallow-since",
    "--test",
    "--timeline",
    "--unshallow",
    "--values",
    "--workspace",
];

fn documents() -> Vec<(String, String)> {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let folder = std::fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = folder.filter(|path| path.extension().is_some_and(|end| end == "md")).collect();
    files.extend(["README.md", "ARCHITECTURE.md"].map(|name| root.join(name)));
    files.into_iter().map(|path| (path.display().to_string(), std::fs::read_to_string(path).unwrap())).collect()
}

/// Extracts this program's commands from the shell blocks in `text`.
fn commands(text: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    for block in text.split("```sh\n").skip(1) {
        let block = block.split("```").next().unwrap_or_default().replace("\\\n", " ");
        for line in block.lines() {
            let line = line.split(" #").next().unwrap_or_default().trim();
            let programs = ["cargo run -- ", "cargo run --release -- ", "datad-gossip "];
            let arguments = programs.iter().find_map(|program| line.strip_prefix(program));
            commands.extend(arguments.map(words));
        }
    }
    commands
}

/// Splits a command into words, respecting single quotes and dropping `...` and redirections.
fn words(line: &str) -> Vec<String> {
    let quoted = line.split('\'').enumerate().flat_map(|(at, part)| {
        let whole = at % 2 == 1;
        if whole { vec![part.to_owned()] } else { part.split_whitespace().map(str::to_owned).collect() }
    });
    quoted.filter(|word| word != "...").take_while(|word| !word.starts_with(['>', '|', '&'])).collect()
}

/// Extracts the inline code spans from `text`.
fn spans(text: &str) -> impl Iterator<Item = String> {
    let prose: String = text.split("```").step_by(2).collect();
    let spans: Vec<String> = prose.split('`').skip(1).step_by(2).map(|span| span.replace('\n', " ")).collect();
    spans.into_iter()
}

#[test]
fn each_command_in_a_document_is_understood() {
    let mut understood = 0;
    for (file, text) in documents() {
        for command in commands(&text) {
            let arguments = std::iter::once("datad-gossip".to_owned()).chain(command.iter().cloned());
            if let Err(error) = Cli::try_parse_from(arguments) {
                panic!("{file}: {command:?}: {error}");
            }
            understood += 1;
        }
    }
    assert!(understood >= 8, "{understood}");
}

#[test]
fn each_example_in_the_help_can_be_pasted() {
    let program = Cli::command();
    let mut examples = 0;
    for notes in program.get_subcommands().chain([&program]).filter_map(clap::Command::get_after_help) {
        let notes = notes.to_string();
        // A terminal of this width would wrap a longer one.
        assert_eq!(notes.lines().find(|line| line.starts_with("  ") && line.len() > 80), None);
        for command in commands(&format!("```sh\n{notes}")) {
            let arguments = command.iter().map(String::as_str);
            let error = Cli::try_parse_from(std::iter::once("datad-gossip").chain(arguments)).err();
            assert_eq!(error.map(|error| error.to_string()), None, "{command:?}");
            examples += 1;
        }
    }
    assert!(examples >= 30, "{examples}");
}

#[test]
fn each_option_in_a_document_exists() {
    let mut known: BTreeSet<String> = OF_OTHERS.iter().map(|option| (*option).to_owned()).collect();
    let mut program = Cli::command();
    program.build();
    for command in std::iter::once(&program).chain(program.get_subcommands()) {
        for option in command.get_arguments() {
            let names = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
            known.extend(names.map(|name| format!("--{name}")));
        }
    }
    let mut named = 0;
    let mut unknown = Vec::new();
    for (file, text) in documents() {
        for span in spans(&text) {
            let options = span.split([' ', '=', '[', ']', '|']).filter(|word| word.starts_with("--") && word.len() > 2);
            for option in options {
                named += 1;
                if !known.contains(option) {
                    unknown.push(format!("{file}: {option}"));
                }
            }
        }
    }
    assert_eq!(unknown, Vec::<String>::new());
    assert!(named > 50, "{named}");
}

#[test]
fn commands_and_options_are_found_in_a_text() {
    let text =
        "Use `serve --no-such`, or:\n\n```sh\ndatad-gossip pin 'a b' \\\n  --replicas 2   # more\ngit clone x\n```\n";
    assert_eq!(commands(text), [["pin", "a b", "--replicas", "2"]]);
    assert_eq!(spans(text).collect::<Vec<_>>(), ["serve --no-such"]);
}

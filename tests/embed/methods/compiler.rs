//! What the compiler says about the programs in `tests/fixtures/methods`.
//!
//! They are checked against the library that this test was built with, because Cargo would build all dependencies again. That is their
//! only dependency, and their manifest renames it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const MANIFEST: &str = r#"
[package]
name = "application"
edition = "2024"
[lib]
path = "lib.rs"
[dependencies]
cluster = { package = "datad-gossip", version = "0" }
[workspace]
"#;

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Returns the folder of each build of each crate. Cargo names them `build/PACKAGE/HASH/out`.
fn output_folders() -> Vec<PathBuf> {
    let test = std::env::current_exe().unwrap();
    let packages = entries(test.ancestors().nth(4).unwrap());
    packages.flat_map(|package| entries(&package)).map(|build| build.join("out")).collect()
}

/// Returns the metadata of the latest build of this checkout's library that is not newer than this test.
fn library(folders: &[PathBuf]) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let modified = |path: &Path| fs::metadata(path).unwrap().modified().unwrap();
    let is_library = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("libdatad_gossip-") && name.ends_with(".rlib")
    };
    let files = folders.iter().flat_map(|folder| entries(folder));
    let builds = files.filter(is_library).filter(|path| modified(path) <= modified(&test));
    let latest = builds.max_by_key(|path| modified(path));
    latest.expect("the library is built with its test").with_extension("rmeta")
}

/// Checks a program with clippy, and returns its warnings and errors, one on each line.
fn diagnostics(source: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("Cargo.toml"), MANIFEST).unwrap();
    fs::write(folder.path().join("lib.rs"), source).unwrap();
    let folders = output_folders();
    let mut clippy = Command::new(Path::new(env!("CARGO")).with_file_name("clippy-driver"));
    clippy.current_dir(&folder).env("CARGO_MANIFEST_DIR", folder.path()).env("CARGO", env!("CARGO"));
    clippy.args(["lib.rs", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=short"]);
    clippy.arg(format!("--extern=cluster={}", library(&folders).display()));
    clippy.args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())));
    let output = clippy.output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() || text.contains("error"), "{}: {text}", output.status);
    text
}

#[test]
fn the_output_passes_strict_lints_with_a_renamed_dependency() {
    assert_eq!(diagnostics(include_str!("../../fixtures/methods/strict.rs")), "");
}

/// A line that ends in `//~ TEXT` must get an error with that text, and no other line may get any.
#[test]
fn each_mistake_gets_a_clear_error_at_its_line() {
    let source = include_str!("../../fixtures/methods/mistakes.rs");
    let all = diagnostics(source);
    let mut mistakes = 0;
    for (number, line) in (1..).zip(source.lines()) {
        let place = format!("lib.rs:{number}:");
        let mut errors = all.lines().filter(|error| error.starts_with(&place) && error.contains(" error"));
        match line.split_once("//~ ") {
            Some((_, text)) => {
                assert!(errors.any(|error| error.contains(text)), "line {number} lacks {text:?}:\n{all}");
                mistakes += 1;
            }
            None => assert_eq!(errors.next(), None, "{all}"),
        }
    }
    assert!(mistakes > 20, "{mistakes}");
}

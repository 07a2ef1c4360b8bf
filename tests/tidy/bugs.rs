//! The planted bugs of the simulator, which only `tests/long` builds.

use std::{fs, path::Path, process::Command};

#[test]
fn planted_bugs_apply() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let copy = tempfile::tempdir().unwrap();
    assert!(
        Command::new("cp").args(["-r", "src", "sim"]).arg(copy.path()).current_dir(root).status().unwrap().success()
    );
    let files = fs::read_dir(root.join("sim/bugs")).unwrap().map(|entry| entry.unwrap().path());
    let mut patches = Vec::from_iter(files.filter(|path| path.extension().is_some_and(|end| end == "patch")));
    patches.sort();
    assert!(!patches.is_empty());
    let mut errors = String::new();
    for patch in patches {
        let output = Command::new("git").args(["apply", "-C1"]).arg(&patch).current_dir(&copy).output().unwrap();
        if !output.status.success() {
            errors += &format!("{}: {}", patch.display(), String::from_utf8_lossy(&output.stderr));
        }
    }
    assert!(errors.is_empty(), "{errors}");
}

//! What the command line writes about runs: the results of a sweep, which it can continue, the costs of a run, and the
//! cause of a failure.

use std::{fs, io, os::unix::process::ExitStatusExt, path::Path, process::Command};

fn run(directory: &Path, arguments: &str) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_datad-sim"))
        .args(arguments.split_whitespace())
        .current_dir(directory)
        .output()
        .unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn a_sweep_that_was_ended_goes_on_and_its_results_are_on_file() {
    let place = tempfile::tempdir().unwrap();
    let scenario = "lasts = \"1s\"\n[traffic]\n[expect]\nfetches_max = 0\ncopies_max = 0\n";
    fs::write(place.path().join("bad.toml"), scenario).unwrap();
    let sweep = |seeds: &str| {
        run(place.path(), &format!("sweep --scenario bad.toml --seeds {seeds} --results all.jsonl --junit all.xml"))
    };
    assert_eq!(sweep("1..3").0, 3);
    // The process was killed while it wrote the third line.
    let results = place.path().join("all.jsonl");
    let before = fs::read_to_string(&results).unwrap() + "{\"seed\": 3, \"rep";
    fs::write(&results, &before).unwrap();
    let (status, said) = sweep("1..4");
    assert_eq!(status, 3);
    assert!(said.contains("3 of 3 seeds failed"), "{said}");
    assert_eq!(said.matches("VIOLATION").count(), 1, "only the missing seed ran: {said}");
    assert!(
        said.contains("requests to the upstream") && said.contains("copies from node to node"),
        "all that is broken: {said}"
    );
    let after = fs::read_to_string(&results).unwrap();
    assert!(after.starts_with(&before));
    let last: serde_json::Value = serde_json::from_str(after.lines().last().unwrap()).unwrap();
    assert_eq!((last["seed"].as_u64(), last["status"].as_u64()), (Some(3), Some(3)));
    let junit = fs::read_to_string(place.path().join("all.xml")).unwrap();
    assert!(junit.contains("tests=\"3\"") && junit.contains("failures=\"3\"") && junit.contains("seed 3"), "{junit}");
    // Another scenario of the same name is not the same sweep.
    fs::write(place.path().join("bad.toml"), scenario.replace("= 0", "= 1000000")).unwrap();
    assert_eq!(sweep("1..3").0, 0);
}

#[test]
#[ignore = "`tests/long seeds` runs it"]
fn a_guided_sweep_runs_as_many_seeds_as_were_asked_for_and_names_each_that_fails() {
    let place = tempfile::tempdir().unwrap();
    let sweep = || run(place.path(), "sweep --guided --seeds 1..4 --minutes 0.05 --junit all.xml");
    let (status, said) = sweep();
    assert_eq!(status, 0, "{said}");
    assert!(said.contains("0 of 3 seeds failed") && !said.contains("ended early"), "{said}");
    let seeds = || {
        let junit = fs::read_to_string(place.path().join("all.xml")).unwrap();
        let names =
            junit.split("name=\"seed ").skip(1).map(|rest| rest.split('"').next().unwrap().parse::<u64>().unwrap());
        names.collect::<Vec<_>>()
    };
    let first = seeds();
    assert!(first.len() == 3 && first.iter().any(|seed| *seed > 3), "{first:?}");
    sweep();
    assert_eq!(seeds(), first);
}

#[test]
fn a_cluster_of_terabytes_runs_at_a_scale_and_is_reported_in_its_real_sizes() {
    let place = tempfile::tempdir().unwrap();
    let script = "lasts = \"5s\"\n[cluster]\nnodes = 3\n[node]\nreplicas = 2\n\
        [data]\nkeys = 10\nmissing = 0\nscale = 100_000_000\nvalue_bytes_max = 2_000_000_000_000\n[traffic]\n";
    fs::write(place.path().join("large.toml"), script).unwrap();
    let (status, said) = run(place.path(), "run --scenario large.toml --seed 1 --report cost.json");
    assert_eq!(status, 0, "{said}");
    assert!(said.contains("TB in") && said.contains("keys that lack replicas") && said.contains('█'), "{said}");
    let cost: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(place.path().join("cost.json")).unwrap()).unwrap();
    assert!(cost["bytes"].as_u64().unwrap() > 1_000_000_000_000, "{}", cost["bytes"]);
    assert!(cost["curve"].as_array().unwrap().len() >= 5);
}

/// Both requests end just before their node does. The replay adds its own latency, so there the crash comes first.
#[test]
fn a_request_that_a_crash_ends_counts_with_the_time_that_it_has_waited() {
    let recording = r#"{"what":"began","nodes":["a","b","c"],"keys":0,"settings":{"replicas":2}}
{"what":"answered","at_ms":1000,"node":"c","key":0,"status":200,"took_ms":1500,"bytes":10}
{"what":"answered","at_ms":2400,"node":"c","key":1,"status":200,"took_ms":100,"bytes":10}
{"what":"event","at_ms":2500,"node":"a","event":"fetched","key":0}
{"what":"event","at_ms":2500,"node":"a","event":"fetched","key":1}
{"what":"lost","at_ms":2500,"node":"c"}
{"what":"event","at_ms":3000,"node":"a","event":"member_dead","member":"c"}
{"what":"reached","at_ms":4000,"node":"c"}
{"what":"ended","at_ms":5000}
"#;
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("day.jsonl"), recording).unwrap();
    let (status, said) = run(place.path(), "run --seed 1 --scenario day.jsonl");
    assert_eq!(status, 0, "{said}");
    let counts = said.lines().find_map(|line| line.strip_prefix("waited over a second")).unwrap();
    assert_eq!(counts.split_whitespace().collect::<Vec<_>>(), ["1", "1"], "{said}");
}

#[test]
fn blame_plots_when_a_failure_became_inevitable_and_names_the_fault_and_the_messages_of_that_moment() {
    let place = tempfile::tempdir().unwrap();
    let script = "lasts = \"8s\"\n[cluster]\nnodes = 3\nlater = 1\n[node]\nreplicas = 2\n\
        [data]\nkeys = 6\nmissing = 0\nplaced = true\n[expect]\ncopies_max = 0\n\
        [[fault]]\nat = \"4s\"\nkind = \"join\"\nnodes = [\"n3\"]\n";
    fs::write(place.path().join("join.toml"), script).unwrap();
    let (status, said) = run(place.path(), "blame --scenario join.toml --seed 1 --tries 1");
    assert_eq!(status, 3, "{said}");
    let cause = said.split_once("most likely at ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
    assert!(cause.is_some_and(|cause| (cause - 4.0).abs() < 0.5), "{said}");
    for part in ["0 of 1", "1 of 1", "the cause:\n  4.000s fault 0 join", "n1 connected peer=n3"] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn a_reader_that_has_gone_ends_the_program_without_a_word() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let output = Command::new(env!("CARGO_BIN_EXE_datad-sim")).arg("list").stdout(writer).output().unwrap();
    assert_eq!((output.status.signal(), &*output.stderr), (Some(libc::SIGPIPE), &b""[..]));
}

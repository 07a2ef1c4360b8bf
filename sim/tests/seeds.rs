//! Whole runs: repeatable seeds, and what a scenario demands. `tests/tools/simulate` has many more.

use std::{sync::Arc, time::Duration};

use datad_sim::{
    Options, Script,
    machine::entropy,
    model::{What, first_difference},
    run,
    run::{blame::Blame, scale::measure},
    script::{
        ETCD_MEMBERS, Fault, FaultKind,
        draw::{Shape, draw},
    },
    trace::Keep,
};

fn shape(seconds: u64) -> Shape {
    Shape { nodes: 5, lasts: Duration::from_secs(seconds), ..Shape::default() }
}

#[test]
fn clusters_on_etcd_are_clean_and_use_it() {
    let shape = Shape { etcd: true, ..shape(20) };
    for seed in 1..3 {
        let mut script = draw(seed, &shape);
        let outcome = run(&Options::new(seed, script.clone()));
        assert!(outcome.violation.is_none(), "{}", outcome.line());
        // Without any member of etcd, no node begins before the end.
        script.faults = vec![Fault {
            at: Duration::ZERO,
            lasts: Some(script.lasts),
            kind: FaultKind::EtcdDown { members: ETCD_MEMBERS.map(Into::into).to_vec() },
        }];
        assert!(run(&Options::new(seed, script)).requests.good < outcome.requests.good);
    }
}

#[test]
fn small_files_are_copied_in_batches() {
    let script = Script::parse(include_str!("../regressions/copies-in-batches.toml")).unwrap();
    let mut options = Options::new(2, script);
    options.keep = Keep::All;
    let outcome = run(&options);
    assert!(outcome.violation.is_none(), "{}", outcome.line());
    let is_batched = |what: &What| matches!(what, What::Note { note } if note.ends_with("from a batch"));
    let batched = outcome.events.iter().filter(|event| is_batched(&event.what)).count();
    assert!(batched >= 10, "only {batched} of {} copies were batched", outcome.updates.copies);
}

#[test]
fn a_seed_repeats_itself_event_for_event() {
    if !entropy::is_supported() {
        return eprintln!("skipped: the simulator cannot control randomness on this platform");
    }
    let mut options = Options::new(11, draw(11, &shape(15)));
    options.keep = Keep::All;
    let first = run(&options);
    let second = run(&options);
    assert_eq!(first_difference(&first.events, &second.events), None);
    assert_eq!(first.hash, second.hash);
    // The hash does not depend on what is kept.
    options.keep = Keep::Hash;
    assert_eq!(run(&options).hash, first.hash);
    options.seed += 100;
    assert_ne!(run(&options).hash, first.hash, "another seed is another run");
}

#[test]
fn a_leaked_source_of_randomness_is_caught() {
    let mut options = Options::new(5, draw(5, &shape(10)));
    options.keep = Keep::All;
    options.leak = true;
    let first = run(&options);
    let second = run(&options);
    assert!(first_difference(&first.events, &second.events).is_some());
    assert_ne!(first.hash, second.hash);
}

#[test]
fn the_expectations_of_a_scenario_are_demanded() {
    let broken = |expectation: &str| {
        let script = Script::parse(&format!("lasts = \"2s\"\n[expect]\n{expectation}")).unwrap();
        run(&Options::new(1, script)).violation.map(|violation| violation.property)
    };
    assert_eq!(broken("fetches_max = 0"), Some(6));
    assert_eq!(broken("given_up_min = 1"), Some(7));
    assert_eq!(broken("removed_min = 1"), Some(12));
}

#[test]
fn a_cluster_whose_machines_are_cut_off_for_good_is_judged_by_its_core() {
    let text = "lasts = \"20s\"\n\
        [[fault]]\nat = \"5s\"\nkind = \"cut\"\nfrom = [\"n1\"]\nto = [\"n2\", \"n3\", \"n4\", \"n5\"]\n\
        [[fault]]\nat = \"6s\"\nkind = \"pause\"\nnode = \"n2\"\n\
        [node]\nrepair_delay = \"2s\"\n[traffic]\nper_second = 10.0";
    let script: Arc<Script> = Script::parse(text).unwrap().into();
    for seed in 1..4 {
        let outcome = run(&Options::new(seed, script.clone()));
        assert!(outcome.violation.is_none(), "{}", outcome.line());
    }
}

#[test]
fn a_fault_without_an_end_that_leaves_its_node_in_the_cluster_is_no_violation() {
    for fault in [
        "kind = 'clock'\nnode = 'n1'\njump_ms = -180000",
        "kind = 'disk-full'\nnode = 'n1'",
        "kind = 'slow'\nnode = 'n1'\nevery = '50ms'",
        "kind = 'cut'\nfrom = ['n1']\nto = ['n2']",
        "kind = 'crash-between'\nnode = 'n1'\nafter = 'removing'",
    ] {
        let text = format!("lasts = '8s'\n[cluster]\nnodes = 3\n[traffic]\n[[fault]]\nat = '5s'\n{fault}");
        let outcome = run(&Options::new(1, Script::parse(&text).unwrap()));
        assert!(outcome.violation.is_none(), "{fault}: {}", outcome.line());
    }
}

#[test]
fn a_run_with_branches_is_repeated_by_its_script() {
    let plain = Options::new(3, draw(3, &shape(20)));
    let coverage = Some(Arc::default());
    let first = run(&Options { coverage, ..plain.clone() });
    let script = Script::parse(&first.branched.unwrap().to_toml()).unwrap();
    assert!(script.faults.len() > plain.script.faults.len());
    assert!(!entropy::is_supported() || run(&Options::new(3, script)).hash == first.hash);
}

#[test]
fn the_fault_that_makes_a_request_fail_is_blamed_and_later_faults_are_not() {
    let text = "lasts = \"8s\"\n[cluster]\nnodes = 1\n[data]\nkeys = 1\n[expect]\nfailed_max = 0\n\
        [[fault]]\nat = \"5s\"\nfor = \"2s\"\nkind = \"upstream-down\"\n\
        [[request]]\nat = \"5s\"\nnode = \"n1\"\nkey = \"key/0\"\n\
        [[fault]]\nat = \"7s\"\nkind = \"change\"\nkeys = [\"key/0\"]\n[node]\nreplicas = 1";
    let options = Options::new(1, Script::parse(text).unwrap());
    let whole = run(&options);
    let violation = whole.violation.as_ref().unwrap();
    let blame =
        Blame { options: &options, violation, story: &whole.events, end: whole.virtual_time, tries: 1, tried: &drop };
    let (before, after) = blame.inevitable().between;
    let fault = Duration::from_secs(5);
    assert!((before..=after).contains(&fault), "{before:?} to {after:?}: {}", whole.line());
    assert!(blame.cause(None).abs_diff(fault) < Duration::from_millis(500));
}

#[test]
fn without_cryptography_a_cluster_survives_damaged_packets_and_a_crash() {
    let text = "lasts = \"10s\"\n[cluster]\nnodes = 3\n[traffic]\n\
        [[fault]]\nat = \"0s\"\nfor = \"8s\"\nkind = \"weather\"\nlink = { corruption = 0.05, loss = 0.05 }\n\
        [[fault]]\nat = \"5s\"\nfor = \"2s\"\nkind = \"crash\"\nnodes = [\"n1\"]";
    let mut script = Script::parse(text).unwrap();
    let with_tls = run(&Options::new(1, script.clone()));
    script.cluster.plaintext = true;
    let outcome = run(&Options::new(1, script));
    assert!(outcome.violation.is_none(), "{}", outcome.line());
    assert!(outcome.datagrams.corrupted > 0 && outcome.requests.good > 0);
    assert_ne!(outcome.hash, with_tls.hash);
}

#[test]
fn a_claim_reaches_all_nodes_within_a_hop_and_a_death_within_seconds() {
    let script =
        Script::parse("[cluster]\nnodes = 12\nplaintext = true\nlean = true\n[network]\nlatency = \"10ms\"").unwrap();
    let measured = measure(1, script, |_| ()).unwrap();
    assert!((10..=30).contains(&measured.claim.all.as_millis()), "{measured:?}");
    assert!((1..4).contains(&measured.death.all.as_secs()), "{measured:?}");
    assert!(measured.idle.bytes > 20 * measured.idle.datagrams, "{measured:?}");
}

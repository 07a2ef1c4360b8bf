//! What must hold in each build of the simulator. `tests/long` compares the printed hashes between builds.

use std::time::Duration;

use datad_gossip::Cache;
use datad_sim::{App, machine::entropy};

fn squares() -> App {
    let app = App::new(|node, _| {
        let squares =
            Cache::builder("squares").loader(|number: u64, _| async move { anyhow::Ok(Some(number * number)) });
        node.cache(&squares)
    });
    app.duration(Duration::from_secs(10)).workload(async |client, env| {
        let squares = client.cache::<u64, u64>("squares").unwrap();
        while env.is_running() {
            if let Ok(square) = squares.get(&7).await {
                assert_eq!(square.as_deref(), Some(&49));
                env.reach("read");
            }
            let _ = squares.invalidate(&7).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
}

#[test]
fn a_seed_of_an_application_repeats() {
    for seed in 1..=2 {
        let first = squares().run(seed);
        assert!(first.violation.is_none(), "{:?}", first.violation);
        assert!(first.reached.contains("read"));
        if entropy::is_supported() {
            assert_eq!(squares().run(seed).hash, first.hash);
            println!("seed {seed} repeats with hash {}", first.hash);
        } else {
            eprintln!("skipped: seeds do not repeat on this platform");
        }
    }
}

#[cfg(not(feature = "sources"))]
#[test]
#[should_panic = "needs the feature `sources`"]
fn a_script_names_its_missing_feature() {
    let mut script = datad_sim::Script::default();
    script.data.git = true;
    let _ = datad_sim::run(&datad_sim::Options::new(1, script));
}

//! The simulated test of the project's README. `tests/tidy` checks that both are the same.

#[test]
fn prices_are_right_while_machines_and_the_database_fail() {
    let load = |name: String, _| async move { datad_sim::Env::current().store().get::<u64>(&name).await };
    datad_sim::App::new(move |node, _| node.cache(&datad_gossip::Cache::builder("prices").loader(load)))
        .prepare(|database| database.preload("tea", &3))
        .workload(async |client, env| {
            let prices = client.cache::<String, u64>("prices").unwrap();
            while env.is_running() {
                if let Ok(price) = prices.get(&"tea".to_owned()).await {
                    assert_eq!(price.as_deref(), Some(&3));
                }
                env.think(std::time::Duration::from_secs(1)).await;
            }
        })
        .sweep(1..5);
}

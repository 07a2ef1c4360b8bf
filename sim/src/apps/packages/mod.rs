//! Real npm and OCI mirrors. Clients install, others only refresh an index, and the origin publishes and fails.

mod clients;
mod origin;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use datad_gossip::{
    Client, NodeBuilder,
    providers::{
        FilesConfig,
        mirror::{CacheRule, IndexFallback, Mirror, MirrorConfig, MirrorKind},
    },
};
use futures::future::join_all;
use tokio::time::sleep;

use self::{
    clients::Package,
    origin::{Connection, Health, Origin},
};
use crate::{
    env::{
        Application,
        Disturbance::{Crash, Members, Network, Pause},
        Env, Release, job,
    },
    invariants::s51_outages,
    script::{FaultKind, Script},
};

const PACKAGES: [Package; 4] = [Package::Npm("a"), Package::Npm("b"), Package::Image("c"), Package::Image("d")];
const OUTAGES: [Health; 4] = [Health::Refuses, Health::Fails, Health::Limits, Health::Hangs];
const MAX_AGE: Duration = Duration::from_secs(1);
/// After this time, indexes have expired and claims have spread.
const SPREADING: Duration = Duration::from_secs(3);
/// After this time, the nodes agree on their members again.
const HEALING: Duration = Duration::from_secs(10);
/// After this time, their backoffs have ended.
const RECOVERY: Duration = Duration::from_secs(65);

/// When the first successful install of each package since the last fault ended.
#[derive(Default)]
struct Installs(BTreeMap<Package, Duration>);

pub(super) fn application(script: &Script) -> Application {
    // These faults lose copies or change ages without a disturbance that `Env` reports. The final check covers what they leave.
    let is_judged = !script.faults.iter().any(|fault| {
        matches!(
            fault.kind,
            FaultKind::DiskFull { .. }
                | FaultKind::DiskFails { .. }
                | FaultKind::DiskSlow { .. }
                | FaultKind::Clock { .. }
        )
    });
    let work = job(async move |client, env| use_packages(&client, &env, is_judged).await);
    let mut application =
        Application::new(Release { setup: Arc::new(setup), workloads: vec![work, job(change_origin)] });
    application.final_checks.push(job(check));
    application
}

fn setup(node: NodeBuilder, env: Env) -> NodeBuilder {
    let open = |kind: MirrorKind| {
        let mut config = MirrorConfig::new(kind, FilesConfig::new("https://origin.example", format!("/{kind}")));
        config.rules.push(CacheRule::expiring("*", Some(MAX_AGE)));
        config.fallback = IndexFallback::Held;
        Mirror::open_on(config, env.place().files, Some(Arc::new(Connection(env.clone()))))
    };
    match [MirrorKind::Npm, MirrorKind::Oci].into_iter().map(open).collect() {
        Ok(mirrors) => node.provider(Arc::new(Mirror::mount(mirrors, None))),
        // The disk is broken, so the node fails to start too.
        Err(_) => node,
    }
}

async fn change_origin(client: Client, env: Env) {
    loop {
        env.think(Duration::from_secs(3)).await;
        let origin = Origin::of(&env);
        let is_due = env.elapsed() > origin.since + Duration::from_secs(12);
        match origin.health {
            Health::Works if is_due => set_health(&env, OUTAGES[env.random(0..OUTAGES.len())]),
            Health::Works => publish(&client, &env, PACKAGES[env.random(0..PACKAGES.len())]).await,
            _ if is_due => set_health(&env, Health::Works),
            _ => {}
        }
    }
}

fn set_health(env: &Env, health: Health) {
    env.event(format_args!("the origin: {health:?}"));
    env.record(|origin: &mut Origin| {
        origin.health = health;
        origin.since = env.elapsed();
    });
}

fn add_version(env: &Env, package: Package) {
    env.record(|origin: &mut Origin| *origin.published.entry(package.name().to_owned()).or_default() += 1);
}

/// Publishes a version, and refreshes the index without a download.
async fn publish(client: &Client, env: &Env, package: Package) {
    add_version(env, package);
    sleep(MAX_AGE).await;
    env.event(format_args!("resolves {package:?}: {:?}", package.resolve(client, env).await));
}

async fn use_packages(client: &Client, env: &Env, is_judged: bool) {
    let is_calm_since =
        |time: Duration| !env.had(&[Crash, Network, Pause], time.saturating_sub(HEALING)) && !env.had(&[Members], time);
    loop {
        env.think(Duration::from_secs(2)).await;
        let package = PACKAGES[env.random(0..PACKAGES.len())];
        let began = env.elapsed();
        let installed = package.install(client, env).await;
        env.event(format_args!("installs {package:?}: {installed:?}"));
        let origin = Origin::of(env);
        let worked =
            env.record(|installs: &mut Installs| installs.0.get(&package).copied()).filter(|at| is_calm_since(*at));
        if is_judged
            && origin.health != Health::Works
            && worked.is_some_and(|at| at.max(origin.since) + SPREADING < began)
        {
            env.judge(s51_outages::check(package.name(), 0, &installed));
        }
        if installed.is_ok() && worked.is_none() {
            env.record(|installs: &mut Installs| installs.0.insert(package, env.elapsed()));
        }
    }
}

/// Resolves all packages at a slow origin. The cluster knows a version that it does not hold, and the origin may have a newer one.
async fn check_slow_origin(client: &Client, env: &Env) {
    join_all(PACKAGES.map(|package| publish(client, env, package))).await;
    for package in PACKAGES.into_iter().filter(|_| env.chance(0.5)) {
        add_version(env, package);
    }
    sleep(SPREADING).await;
    let delay = Duration::from_secs(env.random(4..19));
    set_health(env, Health::Slow(delay));
    let resolve = async |package: Package| {
        let chosen = package.resolve(client, env).await.map(|(version, _)| version);
        env.judge(s51_outages::check_slow(package.name(), Origin::of(env).newest(package.name()), &chosen));
    };
    join_all(PACKAGES.map(resolve)).await;
    set_health(env, Health::Works);
    sleep(delay).await;
}

/// Goes through one whole outage with the data that the faults have left.
async fn check(client: Client, env: Env) {
    set_health(&env, Health::Works);
    sleep(RECOVERY).await;
    let before = Origin::of(&env);
    let install = async |package: Package, least: u32| {
        env.judge(s51_outages::check(package.name(), least, &package.install(&client, &env).await));
    };
    let newest = |package: Package| before.newest(package.name());
    join_all(PACKAGES.map(|package| install(package, newest(package)))).await;
    check_slow_origin(&client, &env).await;
    for _ in 0..env.random(1..8) {
        join_all(PACKAGES.map(|package| publish(&client, &env, package))).await;
    }
    set_health(&env, OUTAGES[env.random(0..OUTAGES.len())]);
    sleep(SPREADING).await;
    // A variant of an npm index may be older than the last install.
    join_all(
        PACKAGES
            .map(|package| install(package, if matches!(package, Package::Image(_)) { newest(package) } else { 0 })),
    )
    .await;
}

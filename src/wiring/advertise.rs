//! The address at which other nodes reach this one.
//!
//! A node that listens on all interfaces advertises its address on the route to the other nodes. While a machine boots,
//! names may not resolve and routes may be missing. The node then starts on a *provisional* loopback address, and
//! connects to no other machine with it. It keeps checking its routes, and takes a new incarnation when its address changes.
//!
//! A node advertises only one address, so all members need an address family in common.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{
    config::NodeConfig,
    core::membership::address::{Families, OWN_NAME, choose, is_loopback_seed},
    runtime::Shared,
    util::published::Published,
    world::{Socket, World},
};

/// How long a silent name server may delay the start.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two checks of the routes, and between two lookups while the node is alone or on loopback.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most members whose routes are checked.
const MEMBERS_MAX: usize = 16;

/// Why the address to advertise is not known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("other nodes cannot reach this one at {address}: {reason}; set the address of this machine with `advertise`")]
pub struct AdvertiseError {
    address: SocketAddr,
    reason: String,
}

/// Where a starting node listens, and what it advertises.
pub(super) struct Addresses {
    listen: SocketAddr,
    /// `None` stands for the bound address, and port 0 for the bound port.
    pub(super) advertise: Option<SocketAddr>,
    /// Set if the address may change.
    pub(super) routes: Option<Routes>,
    is_dual_stack: bool,
}

impl Addresses {
    /// Derives the addresses from the settings, and from the routes to the seeds and to the `remembered` members.
    ///
    /// # Errors
    /// The node has neither an address nor a seed.
    pub(super) async fn find(
        world: &dyn World,
        config: &NodeConfig,
        remembered: &[SocketAddr],
    ) -> Result<Self, AdvertiseError> {
        let wanted = config.advertise.unwrap_or(config.listen);
        let may_be_remote = !config.seeds.iter().all(|seed| is_loopback_seed(seed));
        let is_own_name = wanted.ip() == OWN_NAME && may_be_remote;
        let mut found = Self { listen: config.listen, advertise: config.advertise, routes: None, is_dual_stack: false };
        if !wanted.ip().is_unspecified() && !is_own_name {
            return Ok(found);
        }
        if config.seeds.is_empty() {
            let reason = "it is a wildcard address, and there is no seed to choose an interface by".to_owned();
            return Err(AdvertiseError { address: wanted, reason });
        }
        if is_own_name && found.listen.ip() == OWN_NAME {
            // A socket on loopback could never reach the seeds.
            found.listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let is_default = config.dual_stack || config.listen == NodeConfig::default().listen;
        found.is_dual_stack = is_default && found.listen.ip() == Ipv4Addr::UNSPECIFIED;
        let families = match wanted {
            SocketAddr::V6(_) => Families::Any,
            SocketAddr::V4(_) if found.is_dual_stack => Families::PreferIpv4,
            SocketAddr::V4(_) => Families::Ipv4,
        };
        let seeds = resolve(world, &config.seeds, FIRST_LOOKUP_TIMEOUT).await;
        let members = remembered.iter().filter(|_| may_be_remote).take(MEMBERS_MAX);
        let sources = sources_for(world, seeds.iter().chain(members).copied());
        let own = choose(is_own_name.then_some(OWN_NAME), &sources, families).unwrap_or(Ipv4Addr::LOCALHOST.into());
        if own.is_loopback() && may_be_remote {
            info!(address = %own, "no seed leads to another machine yet; the advertised address is provisional");
        } else {
            info!(address = %own, "advertising the address that leads to the seeds");
        }
        found.advertise = Some(SocketAddr::new(own, wanted.port()));
        found.routes = may_be_remote.then(|| Routes { families, seeds: Published::new(seeds) });
        Ok(found)
    }

    /// Binds the socket. A wildcard address also works on a machine without IPv6.
    pub(super) fn bind(&self, world: &dyn World) -> io::Result<Socket> {
        if !self.is_dual_stack && self.listen.ip() != Ipv6Addr::UNSPECIFIED {
            return world.bind(self.listen);
        }
        let port = self.listen.port();
        match world.bind((Ipv6Addr::UNSPECIFIED, port).into()) {
            Err(_) if self.advertise.is_some_and(|own| own.is_ipv4()) => {
                world.bind((Ipv4Addr::UNSPECIFIED, port).into())
            }
            bound => bound,
        }
    }
}

/// The routes from which a running node derives its address.
pub(super) struct Routes {
    families: Families,
    seeds: Published<Vec<SocketAddr>>,
}

impl Routes {
    /// Calls `change` whenever the node should advertise another address. Never returns.
    pub(super) async fn follow(self, shared: Arc<Shared>, change: impl Fn(IpAddr)) {
        let current = || shared.peers.net.advertise().ip();
        let checks = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                let best = choose(Some(current()), &self.sources(&shared), self.families);
                if let Some(best) = best.filter(|best| *best != current()) {
                    change(best);
                }
            }
        };
        // Separate from the checks, because a lookup may hang.
        let lookups = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if current().is_loopback() || shared.lookup.view.load().alive().count() <= 1 {
                    let seeds = resolve(&*shared.context.world, &shared.context.config.seeds, LOOKUP_TIMEOUT).await;
                    self.seeds.publish(Arc::new(seeds));
                }
            }
        };
        tokio::join!(checks, lookups);
    }

    fn sources(&self, shared: &Shared) -> Vec<IpAddr> {
        let view = shared.lookup.view.load();
        let others = view.members().filter(|member| member.name != *view.me());
        let members = others.map(|member| member.address).take(MEMBERS_MAX);
        let seeds = self.seeds.load();
        let targets = seeds.iter().copied().chain(members).chain(shared.peers.net.address.postponed_peer());
        sources_for(&*shared.context.world, targets)
    }
}

async fn resolve(world: &dyn World, seeds: &[String], time_limit: Duration) -> Vec<SocketAddr> {
    let lookups = seeds.iter().map(|seed| timeout(time_limit, world.resolve(seed)));
    let mut found = Vec::new();
    for addresses in join_all(lookups).await.into_iter().flatten().flatten() {
        // One name may stand for all members. Its first and last address cover both families.
        found.extend(addresses.first());
        found.extend(addresses.iter().skip(1).next_back());
    }
    found
}

fn sources_for(world: &dyn World, targets: impl Iterator<Item = SocketAddr>) -> Vec<IpAddr> {
    targets.filter_map(|target| world.source_for(target).ok()).collect()
}

/// `url` with `own` in place of the address of all interfaces.
pub(super) fn reachable(url: String, own: IpAddr) -> String {
    let Some((scheme, host)) = url.split_once("://") else { return url };
    match host.trim_end_matches('/').parse::<SocketAddr>() {
        Ok(bound) if bound.ip().is_unspecified() => format!("{scheme}://{}", SocketAddr::new(own, bound.port())),
        _ => url,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::Machine;

    async fn found(listen: &str, advertise: Option<&str>, seeds: &[&str]) -> Result<Option<SocketAddr>, String> {
        let config = NodeConfig {
            listen: listen.parse().unwrap(),
            advertise: advertise.map(|text| text.parse().unwrap()),
            seeds: seeds.iter().map(|&seed| seed.to_owned()).collect(),
            ..NodeConfig::default()
        };
        let found = Addresses::find(&Machine::default(), &config, &[]).await;
        found.map(|found| found.advertise).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_configured_address_or_that_of_one_interface_is_advertised() {
        assert_eq!(found("0.0.0.0:7", Some("10.0.0.1:7"), &[]).await, Ok(Some("10.0.0.1:7".parse().unwrap())));
        assert_eq!(found("127.0.0.1:0", None, &[]).await, Ok(None));
    }

    #[tokio::test]
    async fn of_all_interfaces_the_one_on_the_route_to_a_seed_is_advertised() {
        let own = found("0.0.0.0:7", None, &["no-such-host.invalid:1", "127.0.0.1:8300"]).await;
        assert_eq!(own, Ok(Some("127.0.0.1:7".parse().unwrap())));
        assert_eq!(found("0.0.0.0:7", None, &["no-such-host.invalid:1"]).await, own);
        for (advertise, seeds) in [(None, &[][..]), (Some("0.0.0.0:7"), &[])] {
            let refused = found("0.0.0.0:7", advertise, seeds).await.unwrap_err();
            assert!(refused.contains("`advertise`") && refused.contains("0.0.0.0:7"), "{refused}");
        }
    }

    /// A machine whose kernel lacks IPv6, and whose name server is down.
    #[derive(Debug)]
    struct Booting;

    impl World for Booting {
        fn bind(&self, listen: SocketAddr) -> io::Result<Socket> {
            if listen.is_ipv6() { Err(io::ErrorKind::Unsupported.into()) } else { Machine::default().bind(listen) }
        }

        fn resolve<'a>(&'a self, _: &'a str) -> futures::future::BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
            Box::pin(std::future::pending())
        }

        fn source_for(&self, _: SocketAddr) -> io::Result<IpAddr> {
            Ok([10, 0, 0, 1].into())
        }

        fn disk(&self) -> Option<Arc<dyn crate::world::Disk>> {
            None
        }

        fn unix_ms(&self) -> u64 {
            0
        }

        fn seed(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_remembered_member_gives_the_address_without_dns_or_ipv6() {
        for listen in ["0.0.0.0:0", "[::]:0", "127.0.1.1:0"] {
            let seeds = vec!["node-2:8400".to_owned()];
            let config = NodeConfig { listen: listen.parse().unwrap(), seeds, ..NodeConfig::default() };
            let found = Addresses::find(&Booting, &config, &["10.0.0.2:8400".parse().unwrap()]).await.unwrap();
            assert_eq!(found.advertise, "10.0.0.1:0".parse().ok());
            let (socket, _) = found.bind(&Booting).unwrap();
            assert_eq!(socket.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        }
    }

    #[test]
    fn an_http_address_of_all_interfaces_is_replaced_by_the_reachable_one() {
        let own = "10.0.0.1".parse().unwrap();
        let told = |url: &str| reachable(url.to_owned(), own);
        assert_eq!(told("http://0.0.0.0:8400"), "http://10.0.0.1:8400");
        assert_eq!(told("http://[::]:8400"), "http://10.0.0.1:8400");
        for other in ["http://127.0.0.1:8400", "https://node.example/"] {
            assert_eq!(told(other), other);
        }
    }

    #[test]
    fn a_wildcard_in_an_https_url_is_replaced() {
        assert_eq!(reachable("https://0.0.0.0:7".into(), [127, 0, 0, 2].into()), "https://127.0.0.2:7");
    }
}

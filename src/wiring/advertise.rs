//! The address at which other nodes reach this one.
//!
//! A node that listens on all interfaces has no address to advertise unless one is configured, or
//! it can see which of its addresses is on the route to its seeds. The address of all interfaces is
//! never advertised: each peer would take it for its own machine, so that a cluster would work in a
//! trial on one machine, and nowhere else.

use std::net::{IpAddr, SocketAddr};

use tracing::info;

use crate::{config::NodeConfig, world::World};

/// Why the address to advertise is not known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("other nodes cannot reach this one at {address}: {reason}; set the address of this machine with `advertise`")]
pub struct AdvertiseError {
    address: SocketAddr,
    reason: String,
}

/// The address to advertise: as configured; that of the socket (`None`) if it listens on one
/// interface; otherwise the one on the route to a seed, preferably a seed on another machine. Port
/// 0 stands for the bound port.
///
/// # Errors
/// None of these is usable.
pub(super) async fn address(world: &dyn World, config: &NodeConfig) -> Result<Option<SocketAddr>, AdvertiseError> {
    let wanted = config.advertise.unwrap_or(config.listen);
    if !wanted.ip().is_unspecified() {
        return Ok(config.advertise);
    }
    let fail = |reason: String| Err(AdvertiseError { address: wanted, reason });
    if config.seeds.is_empty() {
        return fail("it is a wildcard address, and there is no seed to choose an interface by".to_owned());
    }
    let mut found = Vec::new();
    let mut reasons = Vec::new();
    for seed in &config.seeds {
        let resolved = tokio::net::lookup_host(seed).await.and_then(|mut addresses| {
            let target = addresses.find(|address| address.is_ipv4() || wanted.is_ipv6());
            target.ok_or_else(|| std::io::Error::other("it has no address that this node can reach"))
        });
        match resolved.and_then(|target| world.source_for(target)) {
            Ok(own) => found.push(own),
            Err(error) => reasons.push(format!("{seed}: {error}")),
        }
    }
    let own = found.iter().find(|own| !own.is_loopback()).or_else(|| found.first());
    match own {
        Some(own) => {
            info!(address = %own, "advertising the address that leads to the seeds");
            Ok(Some(SocketAddr::new(*own, wanted.port())))
        }
        None => fail(format!("it is a wildcard address, and there is no route to a seed ({})", reasons.join("; "))),
    }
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
        address(&Machine::default(), &config).await.map_err(|error| error.to_string())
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
        for (advertise, seeds) in [(None, &[][..]), (Some("0.0.0.0:7"), &[]), (None, &["no-such-host.invalid:1"])] {
            let refused = found("0.0.0.0:7", advertise, seeds).await.unwrap_err();
            assert!(refused.contains("`advertise`") && refused.contains("0.0.0.0:7"), "{refused}");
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

//! Checks that this machine can run a node with the given settings.

#![expect(clippy::disallowed_methods, reason = "it looks at the real machine")]

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    path::Path,
    time::Duration,
};

use datad_gossip::providers::git::GitVersion;
use rustix::{
    fs::{StatVfs, statvfs},
    process::{Resource, getrlimit},
};
use tokio::net::TcpStream;

use super::finding::Finding;
use crate::cli::{provider::Origin, setup::Plan};

/// The open files that a few hundred clients need.
const FILES_MIN: u64 = 1_024;
/// The share of free inodes below which a disk counts as full.
const INODES_FREE_MIN: f64 = 0.02;
/// Linux's default limit for socket buffers.
const SOCKET_BYTES_USUAL: usize = 212_992;
/// How long an origin may take to accept a connection.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A placeholder for the key in a URL template.
const ANY_KEY: &str = "any-key";

/// Checks the disk, resource limits, programs and origin.
pub(super) async fn look(plan: &Plan) -> Vec<Finding> {
    let mut found = disk(&plan.data, plan.config.disk_high);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    if files < FILES_MIN {
        let wrong = format!("the open file limit is {files}, which is only enough for a few clients");
        found.push(Finding::new(wrong, "raise it with `ulimit -n`, or LimitNOFILE in the systemd unit"));
    }
    let granted = std::fs::read_to_string("/proc/sys/net/core/rmem_max");
    if let Some(bytes) = granted.ok().and_then(|text| text.trim().parse::<usize>().ok())
        && bytes < SOCKET_BYTES_USUAL
    {
        let wrong = format!("the kernel limits socket buffers to {bytes} bytes, which causes packet loss");
        found.push(Finding::new(wrong, "set net.core.rmem_max and net.core.wmem_max to 4194304"));
    }
    for source in plan.origin.sources() {
        if matches!(source, Origin::Git { .. }) {
            found.extend(git().await);
        }
        if !plan.is_offline {
            found.extend(origin(source).await);
        }
    }
    for mirror in plan.origin.mirrors().iter().filter(|_| !plan.is_offline) {
        found.extend(reach(&format!("the origin of {}", mirror.name), &mirror.url).await);
    }
    found
}

/// Returns the folder or its nearest existing ancestor.
fn existing(folder: &Path) -> &Path {
    folder.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("/"))
}

fn disk(data: &Path, high: f64) -> Vec<Finding> {
    let mut found = Vec::new();
    let folder = existing(data);
    if let Err(error) = tempfile::tempfile_in(folder) {
        let wrong = format!("cannot write to {}: {error}", folder.display());
        found.push(Finding::new(wrong, "choose another folder with --data, or mount its disk read-write"));
        return found;
    }
    match statvfs(folder) {
        Ok(disk) => found.extend(space(folder, &disk, high)),
        Err(error) => {
            let wrong = format!("cannot determine the free space of {}: {error}", folder.display());
            found.push(Finding::new(wrong, "choose a folder on a local disk with --data"));
        }
    }
    found
}

fn space(folder: &Path, disk: &StatVfs, high: f64) -> Option<Finding> {
    let share = |free: u64, all: u64| if all == 0 { 1.0 } else { free as f64 / all as f64 };
    let folder = folder.display();
    let used = 1.0 - share(disk.f_bavail, disk.f_blocks);
    if used >= high {
        let wrong = format!("the disk of {folder} is {:.0} % full, so the node accepts no new keys", 100.0 * used);
        return Some(Finding::new(wrong, "free some space, choose another disk with --data, or raise --disk-high"));
    }
    if share(disk.f_favail, disk.f_files) < INODES_FREE_MIN {
        let wrong = format!("the disk of {folder} is almost out of inodes, so files cannot be created");
        return Some(Finding::new(wrong, "remove small files, or choose another disk with --data"));
    }
    None
}

/// Checks the git installation.
async fn git() -> Option<Finding> {
    let install = "install git (Debian: apt-get install git)";
    let output = tokio::process::Command::new("git").arg("--exec-path").output().await;
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        return Some(Finding::new("git is not installed on this machine", install));
    };
    let path = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let is_there = Path::new(&path).join("git-http-backend").exists();
    if !is_there {
        return Some(Finding::new(format!("git has no http-backend in {path}, so it cannot serve clones"), install));
    }
    let output = tokio::process::Command::new("git").arg("--version").output().await.ok()?;
    let version = GitVersion::parse(&String::from_utf8_lossy(&output.stdout))?;
    let upgrade = format!("install git {} or later", GitVersion::RECOMMENDED);
    if version < GitVersion::MINIMUM {
        return Some(Finding::new(
            format!("git is {version}, but a node needs {} or later", GitVersion::MINIMUM),
            upgrade,
        ));
    }
    let missing = version.missing_features();
    (!missing.is_empty()).then(|| Finding::new(format!("git {version} lacks {}", missing.join(", ")), upgrade))
}

/// Checks that the origin accepts connections, if all keys come from one host.
async fn origin(origin: &Origin) -> Option<Finding> {
    let (Origin::Git { template: url, .. } | Origin::Files { source: url, .. }) = origin else { return None };
    reach("the origin", &url.replace("{key}", ANY_KEY)).await
}

/// Checks that the service at this URL accepts connections.
pub(super) async fn reach(what: &str, url: &str) -> Option<Finding> {
    let url = reqwest::Url::parse(url).ok()?;
    let host = url.host_str()?.to_owned();
    let port = url.port_or_known_default()?;
    if host.contains(ANY_KEY) || !matches!(url.scheme(), "http" | "https") {
        return None;
    }
    // An IPv6 host is in brackets, which the resolver accepts only together with a port.
    let connected = tokio::time::timeout(ORIGIN_TIMEOUT, TcpStream::connect(format!("{host}:{port}"))).await;
    let error = match connected {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {} s", ORIGIN_TIMEOUT.as_secs()),
    };
    let wrong = format!("{what} {host}:{port} cannot be reached: {error}");
    Some(Finding::new(wrong, "start it, fix its URL, or allow connections from this machine"))
}

/// Checks that the node's addresses can be bound. The node must not be running.
pub(super) fn look_at_ports(plan: &Plan) -> Vec<Finding> {
    let taken = |address: SocketAddr, outcome: io::Result<()>, option: &str, kind: &str| {
        let error = outcome.err()?;
        let wrong = format!("cannot listen on {address}/{kind}: {error}");
        Some(Finding::new(wrong, format!("stop the program that uses it, or choose another address with {option}")))
    };
    let udp = plan.config.listen;
    let tcp = plan.http;
    let udp = taken(udp, UdpSocket::bind(udp).map(drop), "--listen", "udp").or_else(|| advertised(plan));
    let tcp = taken(tcp, TcpListener::bind(tcp).map(drop), "--http", "tcp");
    udp.into_iter().chain(tcp).collect()
}

/// Checks that packets to a non-local advertised address reach this machine.
fn advertised(plan: &Plan) -> Option<Finding> {
    let address = plan.config.advertise.filter(|address| UdpSocket::bind((address.ip(), 0)).is_err())?;
    let arrives = || {
        let any: SocketAddr = if address.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
        let here = UdpSocket::bind(plan.config.listen).ok()?;
        here.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        let from = UdpSocket::bind(any).ok()?;
        (0..3).find_map(|_| {
            from.send_to(b"datad", address).ok()?;
            here.recv(&mut [0; 8]).ok()
        })
    };
    let wrong = format!("packets to the advertised address {address} do not reach this machine");
    let advice = "set --advertise to an address at which other nodes can reach this one";
    arrives().is_none().then(|| Finding::new(wrong, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_without_space_or_without_inodes_is_named() {
        let here = Path::new(".");
        let disk = |free, inodes| StatVfs {
            f_bavail: free,
            f_blocks: 100,
            f_favail: inodes,
            f_files: 100,
            ..statvfs(here).unwrap()
        };
        assert_eq!(space(here, &disk(50, 50), 0.9), None);
        assert!(space(here, &disk(5, 50), 0.9).unwrap().wrong.contains("95 % full"));
        assert!(space(here, &disk(50, 1), 0.9).unwrap().wrong.contains("inodes"));
    }

    #[tokio::test]
    async fn an_origin_at_an_ipv6_address_is_reached() {
        // The machine may lack IPv6.
        let Ok(origin) = TcpListener::bind("[::1]:0") else { return };
        let url = format!("http://{}/files", origin.local_addr().unwrap());
        assert_eq!(reach("the origin", &url).await, None);
    }
}

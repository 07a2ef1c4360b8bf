//! The gossip of many members in one process, on simulated time: how large its messages are, what
//! it costs, and how soon a death is noticed.
//!
//! chitchat and the filter before it are the real ones, with the settings of a node; the network is
//! a queue for each member. Every member changes its ledger once a second, as in a busy cluster.
//! The large runs are ignored by default:
//!
//! ```sh
//! cargo test --release --lib -- --ignored --nocapture gossip_of
//! ```

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable, Serializable, spawn_chitchat,
    transport::{Socket, Transport},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::{
    actor::{chitchat_config, gossip_memory},
    identities::Identities,
};
use crate::{
    config::{NodeConfig, Profile},
    core::membership::{AdvertisedState, LedgerDigest, NodeInfo, Role, Serves, SharedSettings},
    net::wire::{GOSSIP_BYTES_MAX, gossip},
};

/// How long a steady cluster is measured.
const STEADY: Duration = Duration::from_secs(20);
/// The same for a thousand members, of which a second takes minutes.
const BRIEFLY: Duration = Duration::from_secs(3);
/// The test fails if it takes longer than this until all members know a new member, or notice a
/// death.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Names {
    /// Host names of about 40 characters.
    Long,
    /// Short enough for a thousand to fit into a message.
    Short,
}

type Letter = (SocketAddr, Bytes);

/// Carries messages and counts them.
#[derive(Default)]
struct Post {
    boxes: Mutex<BTreeMap<SocketAddr, mpsc::Sender<Letter>>>,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    messages: usize,
    bytes: usize,
    compressed_bytes: usize,
    largest: usize,
}

#[derive(Clone)]
struct Branch {
    post: Arc<Post>,
    identity: ChitchatId,
}

#[async_trait]
impl Transport for Branch {
    async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (send, inbox) = mpsc::channel(256);
        self.post.boxes.lock().unwrap().insert(address, send);
        let identities = Identities::new(self.identity.clone(), gossip_memory(&Profile::lan()));
        Ok(Box::new(Counter { post: self.post.clone(), address, inbox, identities, origin: Instant::now() }))
    }
}

struct Counter {
    post: Arc<Post>,
    address: SocketAddr,
    inbox: mpsc::Receiver<Letter>,
    identities: Identities,
    origin: Instant,
}

#[async_trait]
impl Socket for Counter {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let mut bytes = Vec::with_capacity(message.serialized_len());
        message.serialize(&mut bytes);
        let mut counts = self.post.counts.lock().unwrap();
        counts.messages += 1;
        counts.bytes += bytes.len();
        counts.largest = counts.largest.max(bytes.len());
        let bytes = gossip::encode(bytes.into());
        counts.compressed_bytes += bytes.len();
        if let Some(letters) = self.post.boxes.lock().unwrap().get(&to) {
            let _ = letters.try_send((self.address, bytes));
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let Some((from, bytes)) = self.inbox.recv().await else { return std::future::pending().await };
        let sifted = self.identities.sift(self.origin.elapsed(), from, &gossip::decode(bytes)?).unwrap();
        Ok((from, ChitchatMessage::deserialize(&mut sifted.as_slice())?))
    }
}

struct Members {
    post: Arc<Post>,
    handles: BTreeMap<SocketAddr, ChitchatHandle>,
    version: u64,
}

impl Members {
    async fn start(count: usize, names: Names) -> Self {
        let post = Arc::new(Post::default());
        let mut members = Self { post: post.clone(), handles: BTreeMap::new(), version: 1 };
        let mut rng = StdRng::seed_from_u64(1);
        for number in 0..count {
            let identity = identity(number, names, &mut rng);
            let address = identity.gossip_advertise_addr;
            let branch = Branch { post: post.clone(), identity: identity.clone() };
            let handle = spawn_chitchat(chitchat_config(identity, &Profile::lan()), pairs(1), &branch).await.unwrap();
            members.handles.insert(address, handle);
        }
        members
    }

    /// A second of a busy cluster.
    async fn second(&mut self) {
        self.version += 1;
        for handle in self.handles.values() {
            let pairs = pairs(self.version);
            handle
                .with_chitchat(|chitchat| {
                    for (key, value) in pairs.iter() {
                        chitchat.self_node_state().set(key, value);
                    }
                })
                .await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    /// Returns how many members each member considers alive, itself included.
    async fn alive(&self) -> Vec<usize> {
        let mut alive = Vec::new();
        for handle in self.handles.values() {
            alive.push(handle.with_chitchat(|chitchat| chitchat.live_nodes().count()).await);
        }
        alive
    }

    /// A member that is alone contacts the seed, as a node does.
    fn contact_seed(&self, alive: &[usize]) {
        for (handle, _) in self.handles.values().zip(alive).filter(|(_, alive)| **alive == 1) {
            let _ = handle.gossip(*self.handles.keys().next().unwrap());
        }
    }

    /// Waits until every member considers this number of members alive. Returns after which time
    /// half of them did, and all.
    async fn until_alive(&self, expected: usize) -> (Duration, Duration) {
        let start = Instant::now();
        let mut half = None;
        loop {
            let alive = self.alive().await;
            self.contact_seed(&alive);
            let right = alive.iter().filter(|seen| **seen == expected).count();
            if right * 2 >= alive.len() {
                half.get_or_insert(start.elapsed());
            }
            if right == alive.len() {
                return (half.unwrap(), start.elapsed());
            }
            assert!(start.elapsed() < TIMEOUT, "{right} of {} see {expected} alive", alive.len());
            sleep(Duration::from_millis(200)).await;
        }
    }

    fn counted(&self) -> Counts {
        std::mem::take(&mut *self.post.counts.lock().unwrap())
    }
}

/// Returns the identity of a cloud machine that started within a week. Uniform ones would compress unrealistically well.
fn identity(number: usize, names: Names, rng: &mut StdRng) -> ChitchatId {
    let [subnet, host] = (number as u16 * 64 + rng.random_range(0..64u16)).to_be_bytes();
    let name = match names {
        Names::Short => format!("{number:08}"),
        Names::Long => format!("ip-10-0-{subnet}-{host}.eu-west-1.compute.internal"),
    };
    let started_ms = 1_795_851_461_783 + rng.random_range(0..7 * 86_400_000u64);
    ChitchatId::new(name, started_ms, SocketAddr::from(([10, 0, subnet, host], 8400)))
}

fn pairs(version: u64) -> Vec<(String, String)> {
    let facts = NodeInfo {
        state: AdvertisedState::Serving,
        role: Role::Holder,
        weight: 100,
        zone: None,
        accepting: true,
        http: Some("http://127.100.100.100:8400".into()),
        ledger: LedgerDigest { version, digest: version },
        catalog: Some(7),
        hot: BTreeMap::new(),
        origin_problems: Vec::new(),
        degraded: None,
        gone: Some(3),
        remembers_since: None,
        clock: Some(1_800_000_000_000),
        load: None,
        serves: Some(Serves::everywhere("git")),
        settings: SharedSettings::of(&NodeConfig::default(), &BTreeMap::new()),
        version: None,
    };
    facts.to_pairs().into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Starts a number of members, watches them for a while, kills one, and checks the limits.
async fn gossip_of(count: usize, names: Names, steady: Duration) {
    let mut members = Members::start(count, names).await;
    let (_, joined) = members.until_alive(count).await;
    members.counted();
    let start = Instant::now();
    while start.elapsed() < steady {
        members.second().await;
        assert!(members.alive().await.iter().all(|alive| *alive == count), "a live member is suspected");
    }
    let Counts { messages, bytes, compressed_bytes, largest } = members.counted();
    let seconds = start.elapsed().as_secs_f64() * count as f64;
    let (address, _) = members.handles.pop_last().unwrap();
    members.post.boxes.lock().unwrap().remove(&address);
    let (half, all) = members.until_alive(count - 1).await;
    println!(
        "{count} members: all known after {joined:.1?}; largest message {largest} bytes; each sends {:.1} messages and {:.0} KB \
         a second, compressed to {:.0} KB; a death is noticed by half after {half:.1?}, by all after {all:.1?}",
        messages as f64 / seconds,
        bytes as f64 / seconds / 1000.0,
        compressed_bytes as f64 / seconds / 1000.0,
    );
    assert!(largest <= GOSSIP_BYTES_MAX, "{largest}");
    assert!(count < 100 || compressed_bytes < bytes / 2, "{compressed_bytes} of {bytes}");
}

#[tokio::test(start_paused = true)]
async fn gossip_of_twenty_members_suspects_no_live_member_and_notices_a_death() {
    gossip_of(20, Names::Long, STEADY).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes a minute"]
async fn gossip_of_a_hundred_members() {
    gossip_of(100, Names::Long, STEADY).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes many minutes"]
async fn gossip_of_three_hundred_members() {
    gossip_of(300, Names::Long, STEADY).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes a quarter of an hour, and 13 GB"]
async fn gossip_of_a_thousand_members() {
    gossip_of(1_000, Names::Short, BRIEFLY).await;
}

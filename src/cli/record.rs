//! The command `record`: what a cluster does, in a file that the simulator replays.
//!
//! Each node tells of its own requests, and the chosen one of the events of all nodes. The file has numbers for the keys.

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    io::{self, BufWriter, Write},
    path::PathBuf,
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use datad_gossip::{
    Event,
    api::{Answered, Member, Recorded},
    key::{Key, NodeName},
};
use tokio::{
    sync::mpsc::{Sender, UnboundedReceiver, channel, unbounded_channel},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    endpoint::Endpoint,
    events::{RETRY, follow},
    failure::Failure,
    output,
    signals::Signals,
    stream::Messages,
};

/// How often the file is written, and new members are looked for.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The largest page of keys that a node gives.
const PAGE: usize = 10_000;
/// Reports of requests that wait for the disk. Beyond that nodes are not read, and report what is missed.
const WAITING_MAX: usize = 4_096;

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip record day.jsonl --for 1day                            what the cluster does within a day
  datad-sim run --seed 1 --scenario day.jsonl                         the same in the simulator
  datad-sim run --seed 1 --scenario day.jsonl --without node-3        what if that node had not been there?")]
pub(crate) struct Record {
    /// File for the recording. It has names of nodes, but none of keys or clients
    #[arg(value_name = "F.jsonl")]
    file: PathBuf,
    /// End after this time [default: with Ctrl-C]
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    endpoint: Endpoint,
}

/// What nodes tell.
enum Heard {
    Reached(NodeName),
    Answered(NodeName, Answered),
    Lost(NodeName),
    Event(Box<Event>),
    Trouble(String),
}

pub(super) async fn record(record: &Record) -> Result<(), Failure> {
    let Record { file, lasts, endpoint } = record;
    let mut signals = Signals::new().map_err(anyhow::Error::from)?;
    let mut recording = Recording::begin(endpoint, file).await?;
    output::complain(&format!("recording into {}; Ctrl-C ends it", file.display()));
    // Events are read in the task that writes, so none arrive while it waits for the disk.
    let (tell, heard) = unbounded_channel();
    let events = follow(endpoint, "", Duration::ZERO, |said| {
        let heard = match said {
            Ok((_, event)) => Heard::Event(event.into()),
            Err(trouble) => Heard::Trouble(trouble.to_owned()),
        };
        let _ = tell.send(heard);
        Ok(())
    });
    tokio::select! {
        done = events => done,
        done = recording.go_on(endpoint, heard) => done,
        () = sleep(lasts.unwrap_or(Duration::MAX)) => Ok(()),
        () = signals.next() => Ok(()),
    }?;
    let count = recording.answered;
    recording.end().with_context(|| format!("cannot write {}", file.display()))?;
    output::complain(&format!("{count} requests; replay: datad-sim run --seed 1 --scenario {}", file.display()));
    Ok(())
}

struct Recording {
    file: BufWriter<File>,
    began: Instant,
    began_unix_ms: u64,
    numbers: HashMap<Key, usize>,
    answered: u64,
}

impl Recording {
    /// Writes the first line.
    async fn begin(endpoint: &Endpoint, path: &PathBuf) -> anyhow::Result<Self> {
        let mut messages = Messages::of(endpoint.stream("requests", &[]).await?);
        let settings = messages.next().await.context("the node does not tell its settings")?;
        let settings = serde_json::from_str(&settings.data).context("the node has settings that are unknown here")?;
        let keepers = members(endpoint).await?.into_iter().filter(|member| is_alive(member) && !member.observer);
        let numbers = known_keys(endpoint).await?;
        // An earlier recording may have taken a week.
        let file = File::create_new(path).with_context(|| format!("cannot write {}", path.display()))?;
        let (file, began, began_unix_ms) = (BufWriter::new(file), Instant::now(), unix_ms());
        let keys = numbers.len();
        let mut recording = Self { file, began, began_unix_ms, numbers, answered: 0 };
        recording.write(&Recorded::Began { nodes: keepers.map(|member| member.name).collect(), keys, settings })?;
        Ok(recording)
    }

    /// Writes what nodes tell, and listens to each new member.
    async fn go_on(&mut self, endpoint: &Endpoint, mut events: UnboundedReceiver<Heard>) -> Result<(), Failure> {
        let (mut listening, mut listeners) = (BTreeSet::new(), JoinSet::new());
        let (tell, mut requests) = channel(WAITING_MAX);
        let mut looks = interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(heard) = events.recv() => self.note(heard)?,
                Some(heard) = requests.recv() => self.note(heard)?,
                _ = looks.tick() => {
                    self.file.flush().map_err(anyhow::Error::from)?;
                    // The node may be away for a while.
                    for member in members(endpoint).await.unwrap_or_default() {
                        if let Some(gateway) = &member.http
                            && is_alive(&member)
                            && !listening.contains(&(member.name.clone(), gateway.clone()))
                            && let Some(there) = endpoint.of_member(gateway)
                        {
                            listening.insert((member.name.clone(), gateway.clone()));
                            listeners.spawn(listen(there, member.name, !member.observer, tell.clone()));
                        }
                    }
                }
            }
        }
    }

    fn note(&mut self, heard: Heard) -> anyhow::Result<()> {
        let at_ms = u64::try_from(self.began.elapsed().as_millis())?;
        let line = match heard {
            Heard::Trouble(trouble) => {
                output::complain(&trouble);
                return Ok(());
            }
            Heard::Reached(node) => Recorded::Reached { at_ms, node },
            Heard::Lost(node) => Recorded::Lost { at_ms, node },
            Heard::Answered(node, Answered { key, status, took_ms, bytes, .. }) => {
                self.answered += 1;
                let at_ms = at_ms.saturating_sub(took_ms);
                Recorded::Answered { at_ms, node, key: self.number(key), status, took_ms, bytes }
            }
            Heard::Event(event) => {
                let Event { node, at_ms, event, key, member, .. } = *event;
                let at_ms = at_ms.saturating_sub(self.began_unix_ms);
                Recorded::Event { at_ms, node, event, key: key.map(|key| self.number(key)), member }
            }
        };
        Ok(self.write(&line)?)
    }

    fn number(&mut self, key: Key) -> usize {
        let next = self.numbers.len();
        *self.numbers.entry(key).or_insert(next)
    }

    fn write(&mut self, line: &Recorded) -> io::Result<()> {
        serde_json::to_writer(&mut self.file, line)?;
        self.file.write_all(b"\n")
    }

    fn end(mut self) -> anyhow::Result<()> {
        let at_ms = u64::try_from(self.began.elapsed().as_millis())?;
        self.write(&Recorded::Ended { at_ms })?;
        Ok(self.file.into_inner()?.sync_all()?)
    }
}

fn is_alive(member: &Member) -> bool {
    !matches!(&*member.state, "left" | "dead")
}

async fn members(endpoint: &Endpoint) -> anyhow::Result<Vec<Member>> {
    Ok(serde_json::from_value(endpoint.get("members", &[]).await?)?)
}

/// The keys that the nodes have, numbered.
async fn known_keys(endpoint: &Endpoint) -> anyhow::Result<HashMap<Key, usize>> {
    let (mut numbers, mut last, limit) = (HashMap::new(), None::<Key>, PAGE.to_string());
    loop {
        let mut query = vec![("limit", limit.as_str())];
        query.extend(last.as_ref().map(|last| ("after", last.as_str())));
        let page: Vec<Key> = serde_json::from_value(endpoint.get("keys", &query).await?)?;
        let is_last = page.len() < PAGE;
        last = page.last().cloned();
        numbers.extend(page.into_iter().zip(numbers.len()..));
        if is_last {
            return Ok(numbers);
        }
    }
}

/// Tells of the requests at a node, whenever it can be reached, and, if it keeps keys, of its absences.
async fn listen(endpoint: Endpoint, node: NodeName, keeps: bool, tell: Sender<Heard>) {
    let mut has_complained = false;
    loop {
        match endpoint.stream("requests", &[]).await {
            Ok(response) => {
                // From now on it may only be away for a while.
                has_complained = true;
                if keeps {
                    let _ = tell.send(Heard::Reached(node.clone())).await;
                }
                let mut messages = Messages::of(response);
                let _settings = messages.next().await;
                while let Some(message) = messages.next().await {
                    let heard = match serde_json::from_str(&message.data) {
                        Ok(answered) => Heard::Answered(node.clone(), answered),
                        Err(_) => Heard::Trouble(format!("{node}: {}", message.data)),
                    };
                    let _ = tell.send(heard).await;
                }
                if keeps {
                    let _ = tell.send(Heard::Lost(node.clone())).await;
                }
            }
            Err(error) if !std::mem::replace(&mut has_complained, true) => {
                let _ = tell.send(Heard::Trouble(format!("{node} does not tell of its requests: {error:#}"))).await;
            }
            Err(_) => {}
        }
        sleep(RETRY).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "this process is not a node")]
fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

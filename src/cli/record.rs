//! The `record` command: writes a cluster's workload to a file that the simulator can replay.
//!
//! Every node streams its own requests, and the selected node streams the events of all. Keys are anonymized as
//! numbers.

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
    internal::{
        api::{Answered, Member, Recorded},
        counted, saved_config,
        syntax::parse_duration,
    },
    key::{Key, NodeName},
};
use tokio::{
    sync::mpsc::{Sender, UnboundedReceiver, channel, unbounded_channel},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    endpoint::Endpoint,
    events::{RECONNECT_DELAY, follow},
    failure::Failure,
    output,
    signals::Signals,
    stream,
};
use futures::StreamExt;

/// How often to flush the file and look for new members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The API's maximum page size.
const PAGE: usize = 10_000;
/// Maximum queued request records. When the queue is full, reading pauses and the nodes report what was dropped.
const QUEUE_MAX: usize = 4_096;

#[derive(Args)]
#[command(after_help = "\
Examples:
  # Record one day:
  datad-gossip record day.jsonl --for 1day
  # Replay it in the simulator:
  datad-sim run --seed 1 --scenario day.jsonl
  # What if that node had not been there?
  datad-sim run --seed 1 --scenario day.jsonl --without node-3")]
pub(crate) struct Record {
    /// Output file (JSON lines, named *.jsonl). It contains node names, but no key or client names
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Stop after this time [default: run until Ctrl-C]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    duration: Option<Duration>,
    #[command(flatten)]
    endpoint: Endpoint,
}

/// An item from one of the streams.
enum Observation {
    Reached(NodeName),
    Answered(NodeName, Answered),
    Lost(NodeName),
    Event(Box<Event>),
    Warning(String),
}

pub(super) async fn record(record: &Record) -> Result<(), Failure> {
    let Record { file, duration, endpoint } = record;
    let mut signals = Signals::new().map_err(anyhow::Error::from)?;
    let mut recording = Recording::begin(endpoint, file).await?;
    output::stderr_line(&format!("recording to {}; press Ctrl-C to stop", file.display()));
    // This queue stays short, because the same task reads the events and writes the file.
    let (sender, observation) = unbounded_channel();
    let events = follow(endpoint, "", Duration::ZERO, |item| {
        let observation = match item {
            Ok((_, event)) => Observation::Event(event.into()),
            Err(warning) => Observation::Warning(warning.to_owned()),
        };
        let _ = sender.send(observation);
        Ok(())
    });
    tokio::select! {
        done = events => done,
        done = recording.run(endpoint, observation) => done,
        () = sleep(duration.unwrap_or(Duration::MAX)) => Ok(()),
        () = signals.next() => Ok(()),
    }?;
    let count = recording.answered;
    recording.end().with_context(|| format!("cannot write {}", file.display()))?;
    let requests = counted(count, "request", "requests");
    output::stderr_line(&format!("{requests}; replay: datad-sim run --seed 1 --scenario {}", file.display()));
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
        let mut messages = stream::messages(endpoint.stream("requests", &[]).await?);
        let settings = messages.next().await.context("the node did not send its settings")?;
        let settings = saved_config(&mut serde_json::Deserializer::from_str(&settings.data))
            .context("cannot parse the node's settings; it may run a newer version")?;
        let keepers = members(endpoint).await?.into_iter().filter(|member| is_alive(member) && !member.observer);
        let numbers = known_keys(endpoint).await?;
        // Never overwrite an earlier recording.
        let file = File::create_new(path).with_context(|| format!("cannot write {}", path.display()))?;
        let file = BufWriter::new(file);
        let began = Instant::now();
        let began_unix_ms = unix_ms();
        let keys = numbers.len();
        let mut recording = Self { file, began, began_unix_ms, numbers, answered: 0 };
        recording.write(&Recorded::Began { nodes: keepers.map(|member| member.name).collect(), keys, settings })?;
        Ok(recording)
    }

    /// Records observations, and subscribes to each new member.
    async fn run(&mut self, endpoint: &Endpoint, mut events: UnboundedReceiver<Observation>) -> Result<(), Failure> {
        let mut listening = BTreeSet::new();
        let mut listeners = JoinSet::new();
        let (sender, mut requests) = channel(QUEUE_MAX);
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(observation) = events.recv() => self.note(observation)?,
                Some(observation) = requests.recv() => self.note(observation)?,
                _ = ticks.tick() => {
                    self.file.flush().map_err(anyhow::Error::from)?;
                    // The node may be down temporarily.
                    for member in members(endpoint).await.unwrap_or_default() {
                        if let Some(gateway) = &member.http
                            && is_alive(&member)
                            && !listening.contains(&(member.name.clone(), gateway.clone()))
                            && let Some(there) = endpoint.of_member(gateway)
                        {
                            listening.insert((member.name.clone(), gateway.clone()));
                            listeners.spawn(listen(there, member.name, !member.observer, sender.clone()));
                        }
                    }
                }
            }
        }
    }

    fn note(&mut self, observation: Observation) -> anyhow::Result<()> {
        let at_ms = u64::try_from(self.began.elapsed().as_millis())?;
        let line = match observation {
            Observation::Warning(warning) => {
                output::stderr_line(&warning);
                return Ok(());
            }
            Observation::Reached(node) => Recorded::Reached { at_ms, node },
            Observation::Lost(node) => Recorded::Lost { at_ms, node },
            Observation::Answered(node, Answered { key, status, took_ms, bytes, .. }) => {
                self.answered += 1;
                let at_ms = at_ms.saturating_sub(took_ms);
                Recorded::Answered { at_ms, node, key: self.number(key), status, took_ms, bytes }
            }
            Observation::Event(event) => {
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

/// Fetches all known keys and numbers them.
async fn known_keys(endpoint: &Endpoint) -> anyhow::Result<HashMap<Key, usize>> {
    let mut numbers = HashMap::new();
    let mut last = None::<Key>;
    let limit = PAGE.to_string();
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

/// Streams a node's requests, reconnecting as needed. If the node stores keys, also reports its outages.
async fn listen(endpoint: Endpoint, node: NodeName, keeps: bool, sender: Sender<Observation>) {
    let mut is_quiet = false;
    loop {
        match endpoint.stream("requests", &[]).await {
            Ok(response) => {
                // Later failures are outages, which need no warning.
                is_quiet = true;
                if keeps {
                    let _ = sender.send(Observation::Reached(node.clone())).await;
                }
                let mut messages = stream::messages(response);
                let _settings = messages.next().await;
                while let Some(message) = messages.next().await {
                    let observation = match serde_json::from_str(&message.data) {
                        Ok(answered) => Observation::Answered(node.clone(), answered),
                        Err(_) => Observation::Warning(format!("{node}: {}", message.data)),
                    };
                    let _ = sender.send(observation).await;
                }
                if keeps {
                    let _ = sender.send(Observation::Lost(node.clone())).await;
                }
            }
            Err(error) if !std::mem::replace(&mut is_quiet, true) => {
                let _ =
                    sender.send(Observation::Warning(format!("cannot record the requests of {node}: {error:#}"))).await;
            }
            Err(_) => {}
        }
        sleep(RECONNECT_DELAY).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "this process is not a node")]
fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

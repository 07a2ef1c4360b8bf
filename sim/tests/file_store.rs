//! The files provider alone on a simulated disk, compared with a model: concurrent updates, removals and conversions under
//! full disks, I/O errors, kill -9 and power loss.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::{
    key::{Key, NodeName},
    provider::{Body, BoxError, PeerFetch, Provider, ServeError, UpdateContext, UpdateReason, async_trait, empty},
    providers::Files,
};
use datad_sim::{
    data::files::{FOLDER, write_directory},
    machine::disk::{Condition, SimDisk},
    model::{Clock, Left},
};
use futures::{TryStreamExt, future::join_all};
use http::{Request, Response};
use http_body_util::BodyExt;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{sleep, timeout};

const SEEDS: u64 = 300;
const KEYS: usize = 4;
const CRASHES: usize = 6;

/// The value of each key at the origin.
type Origin = Arc<Mutex<Vec<Bytes>>>;

struct NoPeers;

#[async_trait]
impl PeerFetch for NoPeers {
    async fn fetch(&self, _: &NodeName, _: &Key, _: Request<Body>) -> Result<Response<Body>, BoxError> {
        Err("there are no peers".into())
    }
}

/// One key and its only writer.
struct Model {
    seed: u64,
    number: usize,
    rng: StdRng,
    /// The last acknowledged state, and those of later operations that failed or were interrupted.
    allowed: Vec<Option<Bytes>>,
}

impl Model {
    fn key(&self) -> Key {
        Key::new(self.number.to_string()).unwrap()
    }

    /// Checks what the provider serves, and returns whether it has the key.
    async fn check(&self, files: &Files) -> bool {
        let found = match files.serve(&self.key(), Request::new(empty())).await {
            Ok(response) => Some(response.into_body().collect().await.unwrap().to_bytes()),
            Err(ServeError::NotHeld) => None,
            Err(error) => panic!("seed {}, key {}: {error}", self.seed, self.number),
        };
        let size = |value: &Option<Bytes>| value.as_ref().map(Bytes::len);
        let sizes = (size(&found), Vec::from_iter(self.allowed.iter().map(size)));
        assert!(self.allowed.contains(&found), "seed {}, key {}: found, allowed: {sizes:?}", self.seed, self.number);
        found.is_some()
    }

    /// Runs a random operation, and returns whether it succeeded.
    async fn step(&mut self, files: &Files, origin: &Origin) -> bool {
        let value = match self.rng.random_range(0..50) {
            0..8 => None,
            8..16 => Some(origin.lock().unwrap()[self.number].clone()),
            // Too large for a record.
            16 => Some(vec![self.rng.random::<u8>(); (1 << 20) + 1].into()),
            _ => Some(vec![self.rng.random::<u8>(); self.rng.random_range(0..3_000)].into()),
        };
        self.allowed.push(value.clone());
        let is_acknowledged = match &value {
            Some(value) => {
                origin.lock().unwrap()[self.number] = value.clone();
                let context = UpdateContext::new(UpdateReason::Request, Vec::new(), Arc::new(NoPeers));
                files.update(&self.key(), context).await.is_ok()
            }
            None => files.remove(&self.key()).await.is_ok(),
        };
        if is_acknowledged {
            self.allowed = vec![value];
        }
        self.check(files).await;
        is_acknowledged
    }

    async fn work(&mut self, files: &Files, origin: &Origin) {
        for _ in 0..self.rng.random_range(0..6) {
            sleep(Duration::from_millis(self.rng.random_range(0..6))).await;
            self.step(files, origin).await;
        }
    }
}

/// Opens the provider, and checks what it has recovered.
async fn start(disk: &SimDisk, origin: &Origin, models: &[Model]) -> Files {
    let origin = origin.clone();
    let fetch =
        move |key: Key| std::future::ready(Ok(origin.lock().unwrap()[key.as_str().parse::<usize>().unwrap()].clone()));
    let files = Files::keep_on(fetch, FOLDER, disk.files()).unwrap().with_memory_bytes(0);
    let listed: Vec<Key> =
        files.keys().try_collect().await.unwrap_or_else(|error| panic!("seed {}: {error}", models[0].seed));
    for model in models {
        let times = listed.iter().filter(|key| **key == model.key()).count();
        assert_eq!(times, usize::from(model.check(&files).await), "seed {}", model.seed);
    }
    files
}

async fn inject_faults(disk: &SimDisk, rng: &mut StdRng) {
    for _ in 0..rng.random_range(0..4) {
        sleep(Duration::from_millis(rng.random_range(0..12))).await;
        disk.change(|condition| if rng.random() { condition.full = 1 } else { condition.failing = 1 });
        sleep(Duration::from_millis(rng.random_range(0..8))).await;
        disk.change(|condition| *condition = Condition::default());
    }
}

async fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = SimDisk::new(seed, Clock::new(Arc::default()));
    let origin = Origin::new(vec![Bytes::from("old"); KEYS].into());
    let model = |number| Model { seed, number, rng: StdRng::from_rng(&mut rng), allowed: vec![None] };
    let mut models: Vec<Model> = (0..KEYS).map(model).collect();
    for model in models.iter_mut().filter(|_| seed.is_multiple_of(2)) {
        write_directory(&*disk.files(), &model.key(), b"old").unwrap();
        model.allowed = vec![Some("old".into())];
    }
    for _ in 0..CRASHES {
        let files = start(&disk, &origin, &models).await;
        // Some processes live until the background checkpoint.
        let lifetime = Duration::from_millis(rng.random_range(0..40) + if rng.random_bool(0.2) { 5_000 } else { 0 });
        let writers = join_all(models.iter_mut().map(|model| model.work(&files, &origin)));
        let life =
            async { futures::join!(writers, files.upgrade_storage(), inject_faults(&disk, &mut rng), sleep(lifetime)) };
        let _ = timeout(lifetime, life).await;
        disk.detach();
        disk.crash(if rng.random() { Left::Kept } else { Left::Synced });
        disk.change(|condition| *condition = Condition::default());
        drop(files);
        sleep(Duration::from_millis(100)).await;
    }
    let files = start(&disk, &origin, &models).await;
    for model in &mut models {
        assert!(model.step(&files, &origin).await, "seed {seed}: an operation failed on a healthy disk");
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_changes_survive_faults_and_crashes() {
    for seed in 0..SEEDS {
        Box::pin(run(seed)).await;
    }
}

//! Runs custom providers under the simulator's faults.

use std::{
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use datad_gossip::{internal::world::FileSystem, key::Key, provider::Provider};

use super::Data;
use crate::{
    machine::disk::{Records, SimDisk},
    model::Left,
};

/// The machine and storage that a provider starts with.
#[derive(Debug, Clone)]
pub struct Place {
    /// The zero-based machine index.
    pub machine: usize,
    /// What the last crash of the machine left on its disk.
    pub left: Left,
    /// The records on this disk, including those written before a restart.
    pub disk: Records,
    /// The files on this disk. The folder `/node` belongs to the node, and `/provider` to `disk`.
    pub files: Arc<dyn FileSystem>,
}

/// Makes the provider of a machine; called at every start of its node.
pub type Make = Arc<dyn Fn(Place) -> Arc<dyn Provider> + Send + Sync>;
/// Whether the key ever had this value.
pub type Judge = Arc<dyn Fn(&Key, &Bytes) -> bool + Send + Sync>;

/// A custom provider's factory and a description of its data.
#[derive(Clone)]
pub struct Own {
    /// Keys that can be fetched.
    pub keys: Vec<Key>,
    /// Makes the providers.
    pub make: Make,
    /// Checks that a response body is correct.
    pub judge: Judge,
    /// Whether a provider loses its keys when its process exits.
    pub volatile: bool,
}

/// Providers of a user on the machines of a run.
pub struct Custom {
    own: Own,
    disks: Vec<SimDisk>,
    /// For each machine: the provider of the last start, and what the last crash left.
    machines: Vec<(Option<Arc<dyn Provider>>, Left)>,
}

impl Custom {
    /// Providers for machines with these disks.
    #[must_use]
    pub fn new(own: Own, disks: Vec<SimDisk>) -> Self {
        Self { own, machines: disks.iter().map(|_| (None, Left::Kept)).collect(), disks }
    }
}

impl Data for Custom {
    fn keys(&self) -> Vec<Key> {
        self.own.keys.clone()
    }

    fn provider(&mut self, machine: usize) -> io::Result<Arc<dyn Provider>> {
        let (current, left) = &mut self.machines[machine];
        let disk = Records::new(&self.disks[machine]);
        let files = self.disks[machine].files();
        let made = (self.own.make)(Place { machine, left: std::mem::take(left), disk, files });
        *current = Some(made.clone());
        Ok(made)
    }

    /// Asks the provider, which has to answer at once, without real input and output.
    fn holds(&self, machine: usize, key: &Key) -> bool {
        // Observers have none.
        let Some((Some(provider), _)) = self.machines.get(machine) else { return false };
        let asked = pin!(provider.has(key));
        matches!(asked.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(true)))
    }

    fn was_published(&self, key: &Key, bytes: &Bytes) -> bool {
        (self.own.judge)(key, bytes)
    }

    fn is_durable(&self) -> bool {
        !self.own.volatile
    }

    fn crash(&mut self, machine: usize, left: Left) {
        self.machines[machine].1 = left;
        if left == Left::Nothing {
            self.machines[machine].0 = None;
        }
    }
}

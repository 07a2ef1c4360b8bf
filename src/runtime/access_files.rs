//! What is wrong with the files that grant rights to clients, for the health check.

use std::sync::{Arc, Mutex, Weak};

use crate::{
    core::health::{Concern, Topic},
    util::published::Published,
};

/// One message for each file that is unusable, wholly or in part. The code that reads the files keeps it current.
pub(crate) type FileProblems = Published<Vec<String>>;

/// The problems of this node's gateways.
#[derive(Default)]
pub(crate) struct AccessFiles(Mutex<Vec<Weak<FileProblems>>>);

impl AccessFiles {
    /// Reports `problems` until their last `Arc` is dropped.
    #[cfg_attr(not(feature = "gateway"), expect(dead_code, reason = "only a gateway has such files"))]
    pub(crate) fn monitor(&self, problems: &Arc<FileProblems>) {
        let problems = Arc::downgrade(problems);
        let mut all = self.0.lock().expect("no panic under this lock");
        all.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&problems));
        all.push(problems);
    }

    pub(crate) fn concerns(&self) -> Vec<Concern> {
        let all = self.0.lock().expect("no panic under this lock");
        let texts = all.iter().filter_map(Weak::upgrade).flat_map(|problems| problems.snapshot().to_vec());
        texts.map(|text| Concern::new(Topic::AccessFile, text)).collect()
    }
}

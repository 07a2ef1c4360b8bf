//! Collects the warnings of a test whose runtime has one thread.

use std::{
    io,
    sync::{Arc, Mutex},
};

use tracing::{Level, subscriber::DefaultGuard};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt};

pub(crate) struct Warnings {
    text: Text,
    _guard: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Warnings {
    pub(crate) fn collect() -> Self {
        Self::with_filter(Targets::new())
    }

    /// Also collects all other lines of `module`.
    pub(crate) fn with_traces_of(module: &str) -> Self {
        Self::with_filter(Targets::new().with_target(module, Level::TRACE))
    }

    fn with_filter(filter: Targets) -> Self {
        let text = Text::default();
        let writer = text.clone();
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(lines).with(filter.with_default(Level::WARN));
        Self { text, _guard: tracing::subscriber::set_default(subscriber) }
    }

    /// Counts the lines that contain `part`.
    pub(crate) fn count(&self, part: &str) -> usize {
        String::from_utf8_lossy(&self.text.0.lock().unwrap()).lines().filter(|line| line.contains(part)).count()
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Logging to standard error, as text or JSON lines, with a filter that can change at runtime.

use std::{
    io::{self, IsTerminal},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use clap::{Args, ValueEnum};
use tracing_subscriber::{
    EnvFilter, Layer, filter::LevelFilter, fmt, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

use super::failure::Failure;
#[cfg(feature = "otlp")]
use super::traces::Traces;

#[derive(Args, Clone)]
pub(crate) struct LogOptions {
    /// Log filter: a level (`error`, `warn`, `info`, `debug`, `trace`), optionally per module
    /// (`info,datad_gossip::actors::registry=debug`). `info,datad_gossip::access=debug` logs every HTTP request
    /// [default: info for serve, otherwise warn]
    #[arg(long, env = "DATAD_LOG", value_name = "FILTER", global = true, help_heading = "Logs")]
    #[arg(hide_short_help = true)]
    pub(crate) log: Option<String>,
    /// Log format
    #[arg(long, env = "DATAD_LOG_FORMAT", value_name = "FORMAT", global = true, help_heading = "Logs")]
    #[arg(value_enum, default_value_t = LogFormat::Text, hide_short_help = true, ignore_case = true)]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

impl LogFormat {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

impl LogOptions {
    /// Installs logging and, if enabled, tracing. `base` is the default filter.
    pub(crate) fn install(
        &self,
        base: &str,
        #[cfg(feature = "otlp")] traces: Option<&Traces>,
    ) -> Result<LogFilter, Failure> {
        let wanted = self.log.as_deref().filter(|filter| !filter.is_empty()).unwrap_or(base);
        let filter = parse(wanted).map_err(Failure::Usage)?;
        let (filter, handle) = reload::Layer::new(filter);
        let lines = fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
        let lines = match self.log_format {
            LogFormat::Text => lines.boxed(),
            LogFormat::Json => lines.json().boxed(),
        };
        let logs = tracing_subscriber::registry().with(lines.with_filter(filter));
        #[cfg(feature = "otlp")]
        let logs = logs.with(traces.map(Traces::layer));
        logs.init();
        let replace: Replace = Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string()));
        let state = FilterState {
            replace,
            given: self.log.is_some().then(|| wanted.to_owned()),
            default: base.to_owned(),
            base: Mutex::new(wanted.to_owned()),
            changes: AtomicU64::new(0),
        };
        Ok(LogFilter(Arc::new(state)))
    }
}

type Replace = Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>;

/// A handle for changing the log filter.
#[derive(Clone)]
pub(crate) struct LogFilter(Arc<FilterState>);

struct FilterState {
    replace: Replace,
    /// The filter from `--log`.
    given: Option<String>,
    /// The command's default filter.
    default: String,
    /// The filter to restore when a temporary one expires.
    base: Mutex<String>,
    changes: AtomicU64,
}

impl LogFilter {
    /// Applies the config file's filter, unless `--log` overrides it.
    ///
    /// # Errors
    /// The filter is invalid.
    pub(crate) fn follow(&self, file: Option<&str>) -> Result<(), String> {
        self.replace(self.0.given.as_deref().or(file).unwrap_or(&self.0.default), None)
    }

    /// Applies `wanted`, permanently or for `duration`.
    pub(crate) fn replace(&self, wanted: &str, duration: Option<Duration>) -> Result<(), String> {
        (self.0.replace)(parse(wanted)?)?;
        let change = self.0.changes.fetch_add(1, Ordering::AcqRel) + 1;
        let Some(duration) = duration else {
            wanted.clone_into(&mut self.0.base());
            return Ok(());
        };
        let state = self.0.clone();
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            // Do not undo a later change.
            if state.changes.load(Ordering::Acquire) == change {
                let base = state.base().clone();
                let _ = parse(&base).and_then(|filter| (state.replace)(filter));
            }
        });
        Ok(())
    }
}

impl FilterState {
    fn base(&self) -> MutexGuard<'_, String> {
        self.base.lock().expect("no panic under this lock")
    }
}

/// Parses a filter.
///
/// # Errors
/// The filter is invalid.
pub(super) fn parse(wanted: &str) -> Result<EnvFilter, String> {
    let wrong = |error: String| format!("the log filter `{wanted}` is not valid: {error}");
    check(wanted).map_err(wrong)?;
    // Silence ractor by default: it identifies actors only by number.
    let filter = if wanted.contains("ractor") { wanted.to_owned() } else { format!("{wanted},ractor=error") };
    EnvFilter::builder().parse(filter).map_err(|error| wrong(error.to_string()))
}

/// The source of valid crate names in filters.
const LOCK: &str = include_str!("../../Cargo.lock");

/// The source of valid module names in filters.
const LIBRARY: &str = include_str!("../lib.rs");
/// Log targets that are not modules of the library.
const OTHER_PARTS: [&str; 4] = ["access", "audit", "cli", "traces"];

/// Lists the log targets directly below `datad_gossip`.
fn parts() -> impl Iterator<Item = &'static str> {
    let declared = |line: &'static str| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';');
    LIBRARY.lines().filter_map(declared).chain(OTHER_PARTS)
}

/// Returns whether `target` is a prefix of a known log target.
fn exists(target: &str) -> bool {
    if let Some(part) = target.strip_prefix("datad_gossip::") {
        return match part.split_once("::") {
            Some((part, _)) => parts().any(|name| name == part),
            None => parts().any(|name| name.starts_with(part)),
        };
    }
    let (library, inner) = target.split_once("::").map_or((target, false), |(library, _)| (library, true));
    let names = LOCK.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    let mut names = names.map(|name| name.replace('-', "_"));
    names.any(|name| if inner { name == library } else { name.starts_with(library) })
}

/// Checks that each directive is a level or names a known module. `EnvFilter` would treat a misspelt level as a module
/// name, and silently log nothing.
fn check(filter: &str) -> Result<(), String> {
    // Span directives may contain commas.
    if filter.contains('[') {
        return Ok(());
    }
    let targets = filter.split(',').filter_map(|part| part.split_once('=')).map(|(target, _)| target.trim());
    if let Some(target) = targets.filter(|target| !target.is_empty()).find(|target| !exists(target)) {
        return Err(format!(
            "unknown module `{target}`; expected a level such as info, or a directive such as \
             datad_gossip::actors::registry=debug"
        ));
    }
    let bare = |part: &&str| !part.is_empty() && !part.contains('=');
    match filter.split(',').map(str::trim).filter(bare).find(|part| part.parse::<LevelFilter>().is_err()) {
        Some(part) => Err(format!(
            "`{part}` is not a level; expected off, error, warn, info, debug, trace, or a directive such as \
             datad_gossip::actors::registry=debug"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_filter_that_is_neither_a_level_nor_has_one_is_refused() {
        for good in
            ["info", "INFO", "off", "warn,datad_gossip::actors::registry=debug", "info, quinn=off", "[{key=a,b}]=debug"]
        {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for wrong in ["inof", "info,datad_gossip", "verbose", "info,debg"] {
            let message = check(wrong).unwrap_err();
            assert!(message.contains("trace"), "{wrong}: {message}");
        }
    }

    #[test]
    fn a_part_of_a_filter_names_an_existing_module() {
        for good in
            ["datad_gossip=debug", "datad=debug", "info,quinn_proto::connection=trace, hyper = debug", "ractor=off"]
        {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for own in ["datad_gossip::actors::registry=debug", "datad_gossip::audit=debug", "info,datad_gossip::net=trace"]
        {
            assert_eq!(check(own), Ok(()), "{own}");
        }
        for wrong in
            ["inof=debug", "info,datad_gosip::net=debug", "datad::net=debug", "datad_gossip::actor::registry=debug"]
        {
            let message = check(wrong).unwrap_err();
            assert!(message.contains("unknown module"), "{wrong}: {message}");
        }
    }
}

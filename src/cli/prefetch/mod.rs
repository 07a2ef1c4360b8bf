//! The `prefetch` command, which warms the cache from a list or a lock file. The nodes enforce the origins' limits.

mod fetcher;
mod image;
mod list;
mod lock_file;
mod model;
mod packages;
mod platform;
mod registries;
mod unsupported;

use std::{cell::RefCell, path::PathBuf, time::Duration};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use datad_gossip::internal::syntax::parse_duration;
use futures::{FutureExt, StreamExt, stream};
use serde::Serialize;

use self::{
    fetcher::{FetchedBy, Fetcher},
    list::{Entry, Target},
};
use super::{ask::Ask, failure::Failure, input, output, progress, provider::without_user, table::visible};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip prefetch list.txt --at http://10.0.0.1:8400 \\
      --admin-token-file admin.token
  echo github.com/octocat/Hello-World | datad-gossip prefetch - --pin
  datad-gossip prefetch package-lock.json --pin
  echo oci/team/app:1.2 | datad-gossip prefetch - --platform linux/amd64

A failed entry does not stop the others, and makes the exit status 1.")]
pub(crate) struct Prefetch {
    /// A package-lock.json, uv.lock or Cargo.lock; or a list with one key, node URL, MIRROR/IMAGE:TAG or MIRROR/MODEL@REVISION per
    /// line, where `#` starts a comment. `-` is standard input. An image or model may also stand here itself
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Pin each entry once it is fetched. In a package mirror, this pins its package
    #[arg(long)]
    pin: bool,
    /// With --pin: number of replicas, 1 to 8 [default: the cluster's setting]
    #[arg(long, value_name = "N", requires = "pin", value_parser = clap::value_parser!(u8).range(1..=8))]
    replicas: Option<u8>,
    /// Fetch images, wheels and npm packages only for these platforms, such as linux/amd64 [default: all]
    #[arg(long, value_name = "OS/ARCH", value_delimiter = ',')]
    platform: Vec<String>,
    /// Fetch only the files of models that match, such as '*.json'; repeatable [default: all]
    #[arg(long, value_name = "GLOB")]
    include: Vec<String>,
    /// Fetch the packages that a lock file has from the registry URL through this mirror; repeatable. Without a URL: the npm
    /// packages that name no registry
    #[arg(long, value_name = "MIRROR[=URL]")]
    mirror: Vec<registries::Mapping>,
    /// Number of concurrent fetches, 1 to 64
    #[arg(long, short, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// How long to retry an entry while its origin is rate-limited or the node is busy
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    retry_for: Duration,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Default, Serialize)]
struct Report {
    total: usize,
    fetched: usize,
    pinned: usize,
    failures: Vec<FailedEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<Remark>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<Remark>,
    #[serde(skip)]
    finished: usize,
}

#[derive(Serialize)]
struct FailedEntry {
    /// 0 in a lock file.
    line: usize,
    entry: String,
    error: String,
}

#[derive(Serialize)]
struct Remark {
    entry: String,
    reason: String,
}

/// One run of the command.
struct Run<'a> {
    options: &'a Prefetch,
    fetcher: Fetcher,
    report: RefCell<Report>,
}

pub(super) async fn prefetch(options: &Prefetch) -> Result<(), Failure> {
    let file = &options.file;
    let usage = |error| Failure::Usage(format!("{error:#}"));
    let reference = file.to_str().filter(|text| text.contains([':', '@']) && !file.exists());
    let text = reference.map_or_else(|| input::read(file), |text| Ok(text.to_owned())).map_err(usage)?;
    let locked =
        lock_file::parse(&text, &options.platform).with_context(|| file.display().to_string()).map_err(usage)?;
    if locked.is_none() && unsupported::is_unsupported(&file.file_name().unwrap_or_default().to_string_lossy(), &text) {
        return Err(Failure::Usage(format!("{}: {}", file.display(), unsupported::ADVICE)));
    }
    let entries = if locked.is_none() { list::parse(&text) } else { Vec::new() };
    let first_node = entries.iter().find_map(|entry| entry.target.as_ref().ok()?.node.as_ref());
    let fetcher = Fetcher::new(&options.ask.endpoint.or_at(first_node), options.retry_for).await?;
    if let Some(unknown) =
        options.mirror.iter().find(|mapping| fetcher.mirrors.iter().all(|it| it.name != mapping.mirror))
    {
        return Err(Failure::Usage(format!("--mirror: the cluster has no mirror named {}", unknown.mirror)));
    }
    let run = &Run { options, fetcher, report: RefCell::default() };
    let mut jobs =
        Vec::from_iter(entries.iter().map(|entry| (entry.line, entry.text.clone(), run.entry(entry).boxed_local())));
    for package in locked.iter().flatten() {
        let entry = format!("{}@{}", package.name, without_user(&package.version));
        match registries::mirror_for(&run.fetcher, &options.mirror, package) {
            Ok(mirror) => jobs.push((0, entry, run.package(&mirror.name, package).boxed_local())),
            Err(reason) => run.report.borrow_mut().skipped.push(Remark { entry, reason }),
        }
    }
    if !options.platform.is_empty() && locked.iter().flatten().any(|it| it.ecosystem == lock_file::Ecosystem::Cargo) {
        let reason = "--platform has no effect, because the file names no platforms".to_owned();
        run.report.borrow_mut().notes.push(Remark { entry: file.display().to_string(), reason });
    }
    run.report.borrow_mut().total = jobs.len();
    let work = stream::iter(jobs).for_each_concurrent(usize::from(options.jobs), async |(line, entry, job)| {
        if let Err(error) = job.await {
            let place = if line == 0 { String::new() } else { format!(":{line}") };
            let error = format!("{error:#}");
            progress::print_above(&visible(&format!("{}{place}: {entry}: {error}", file.display())));
            run.report.borrow_mut().failures.push(FailedEntry { line, entry, error });
        }
        run.report.borrow_mut().finished += 1;
    });
    progress::with_progress(work, async || Some(run.report.borrow().progress())).await;
    run.report.take().print(options)
}

impl Run<'_> {
    async fn package(&self, mirror: &str, package: &lock_file::Locked) -> anyhow::Result<()> {
        let paths = packages::fetch(&self.fetcher, mirror, package).await?;
        self.finish(&Vec::from_iter(paths.into_iter().map(Target::of_path)), FetchedBy::Download).await
    }

    async fn entry(&self, entry: &Entry) -> anyhow::Result<()> {
        let Self { options, fetcher, .. } = self;
        let target = entry.target.as_ref().map_err(|reason| anyhow!("{reason}"))?;
        if let Some(url) = target.node.as_ref().filter(|url| !fetcher.is_member(url)) {
            bail!(
                "{} is not a known address of this cluster; list the key instead, or pass that address with --at",
                url.authority()
            );
        }
        let kind = fetcher.mirror_kind(&target.path);
        let path = percent_encoding::percent_decode_str(&target.path).decode_utf8_lossy();
        let (mirror, rest) = path.split_once('/').filter(|(first, _)| *first != "v2").unwrap_or(("", &path));
        let whole = match (kind, image::parse(rest), model::parse(rest)) {
            (Some("oci"), Some((repository, reference)), _) if target.query.is_none() => {
                let base = format!("{mirror}/v2/{repository}").trim_start_matches('/').to_owned();
                let note = image::fetch(fetcher, &base, reference, &options.platform).await?;
                self.report.borrow_mut().notes.extend(note.map(|reason| Remark { entry: entry.text.clone(), reason }));
                fetcher::encode(&format!("{base}/tags/list"))
            }
            (Some("hf"), _, Some(model)) => model::fetch(fetcher, mirror, model, &options.include).await?,
            _ => {
                let fetched_by = fetcher.fetch(target).await?;
                let reason = kind
                    .and_then(|kind| instead_of_index(kind, rest))
                    .map(|hint| format!("fetched only the index; {hint}"));
                self.report
                    .borrow_mut()
                    .notes
                    .extend(reason.map(|reason| Remark { entry: entry.text.clone(), reason }));
                return self.finish(std::slice::from_ref(target), fetched_by).await;
            }
        };
        self.finish(&[Target::of_path(whole)], FetchedBy::Download).await
    }

    /// Counts a fetched entry, and pins it if that is wanted.
    async fn finish(&self, targets: &[Target], fetched_by: FetchedBy) -> anyhow::Result<()> {
        self.report.borrow_mut().fetched += 1;
        for target in targets.iter().filter(|_| self.options.pin) {
            self.fetcher.pin(target, fetched_by, self.options.replicas).await.context("fetched, but not pinned")?;
        }
        self.report.borrow_mut().pinned += usize::from(self.options.pin);
        Ok(())
    }
}

/// Returns how to fetch the content, if `path` below a mirror is only the name of a package.
fn instead_of_index(kind: &str, path: &str) -> Option<&'static str> {
    const LOCK_FILE: &str = "prefetch a lock file for the packages themselves";
    match kind {
        "npm" if !path.ends_with(".tgz") => Some(LOCK_FILE),
        "pypi" | "cargo" if !path.contains('/') || path.starts_with("simple/") => Some(LOCK_FILE),
        "oci" if !path.contains(':') => Some("add :TAG for the image"),
        "hf" if !path.contains("resolve/") => Some("add @main for the files"),
        "go" if !path.contains("/@v/v") => Some("list the URLs of a version for the module"),
        _ => None,
    }
}

impl Report {
    fn progress(&self) -> String {
        format!("{}, {} failed", progress::bar(self.finished, self.total), self.failures.len())
    }

    fn print(mut self, options: &Prefetch) -> Result<(), Failure> {
        self.failures.sort_by_key(|failure| failure.line);
        if options.ask.json {
            output::line(&serde_json::to_string(&self).map_err(anyhow::Error::from)?)?;
        } else {
            let pinned = if options.pin { format!(", {} pinned", self.pinned) } else { String::new() };
            for (label, remarks) in [("skipped", &self.skipped), ("note:", &self.notes)] {
                remarks.iter().try_for_each(|Remark { entry, reason }| {
                    output::line(&visible(&format!("{label} {entry}: {reason}")))
                })?;
            }
            let skipped =
                if self.skipped.is_empty() { String::new() } else { format!(", {} skipped", self.skipped.len()) };
            output::line(&format!("{} of {} fetched{pinned}{skipped}", self.fetched, self.total))?;
        }
        if let Some(Remark { entry, reason }) = self.skipped.first().filter(|_| self.total == 0) {
            return Err(anyhow!("all entries were skipped, such as {}: {reason}", visible(entry)).into());
        }
        match self.failures.len() {
            0 => Ok(()),
            failed => Err(anyhow!("{failed} of {} failed", self.total).into()),
        }
    }
}

//! The `deny` command.

use std::path::{Path, PathBuf};

use clap::Args;
use datad_gossip::internal::{api::DenyRule, syntax::lines};
use reqwest::{Method, StatusCode};

use super::{
    ask::{Ask, print},
    failure::Failure,
    input,
    intents::recorded,
    output, progress,
    table::{Table, visible},
    target::Target,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip deny npm/demo@1.0.1 --reason 'steals tokens; use 1.0.2'
  datad-gossip deny oci/team/app:1.2
  datad-gossip deny 'github.com/bad-org/*'
  datad-gossip deny maven/org.example:lib:1.1
  datad-gossip deny --file advisory.txt
  datad-gossip deny --remove npm/demo@1.0.1

Lower tiers apply a rule within a minute. The caches of clients keep their files; see docs/control.md.")]
pub(crate) struct Deny {
    /// A key, a client's URL, MIRROR/PACKAGE@VERSION, MIRROR/IMAGE:TAG or MIRROR/IMAGE@DIGEST. `*` matches any characters, and `?` one
    #[arg(value_name = "PATTERN", required_unless_present_any = ["list", "file"])]
    pattern: Option<String>,
    /// Read one pattern per line, where `#` starts a comment. `-` is standard input, also in place of PATTERN
    #[arg(long, value_name = "FILE", conflicts_with_all = ["pattern", "list"])]
    file: Option<PathBuf>,
    /// What clients are told, in at most 1000 bytes
    #[arg(long, value_name = "TEXT", conflicts_with = "remove")]
    reason: Option<String>,
    /// Remove the rule
    #[arg(long)]
    remove: bool,
    /// List all rules, including those of upstream tiers
    #[arg(long, conflicts_with_all = ["pattern", "reason", "remove"])]
    list: bool,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn deny(options: &Deny) -> Result<(), Failure> {
    let ask = &options.ask;
    match (options.pattern.as_deref(), &options.file) {
        (_, Some(file)) => apply_all(options, file).await,
        (Some("-"), None) => apply_all(options, Path::new("-")).await,
        (Some(pattern), None) => {
            let target =
                parse(pattern).map_err(|reason| Failure::Usage(format!("invalid pattern {pattern:?}: {reason}")))?;
            recorded(ask, ask.endpoint.change(options.method(), &route(&target), &options.query()).await?)
        }
        (None, None) => print(ask.endpoint.get("deny", &[]).await?, ask.json, |rules: &Vec<DenyRule>| {
            let mut table = Table::new(&["pattern", "source", "reason"]);
            for rule in rules.iter() {
                let source = if rule.inherited { "upstream" } else { "own" };
                table.row([rule.pattern.to_string(), source.to_owned(), rule.reason.clone()]);
            }
            table.text()
        }),
    }
}

/// A bad line does not stop the others, because they are urgent too.
async fn apply_all(options: &Deny, file: &Path) -> Result<(), Failure> {
    let text = input::read(file).map_err(|error| Failure::Usage(format!("{error:#}")))?;
    let total = lines(&text).count();
    if total == 0 {
        return Err(Failure::Usage(format!("{} has no pattern", file.display())));
    }
    let node = options.ask.endpoint.connect().await?;
    let mut failed = 0;
    let mut unheld = 0;
    for line in lines(&text) {
        let number = line.number();
        let result = match parse(&line.value()) {
            Ok(target) => {
                let request = node.request(options.method(), &format!("-/{}", route(&target)), &options.query());
                let response = node.send(request).await?;
                let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
                match node.json(response).await {
                    // All other lines would fail alike.
                    Err(error) if is_unauthorized => return Err(error.into()),
                    result => result.map_err(|error| format!("{error:#}")),
                }
            }
            Err(reason) => Err(reason),
        };
        let problem = match result {
            Ok(document) => {
                let never_matches = document["covered"]["never_matches"] == true;
                unheld += usize::from(document["covered"]["total"] == 0 && !never_matches);
                recorded(&options.ask, document)?;
                never_matches.then(|| format!("`{}` can never match", line.value()))
            }
            Err(reason) => Some(reason),
        };
        if let Some(reason) = problem {
            progress::print_above(&visible(&format!("{}:{number}: {reason}", file.display())));
            failed += 1;
        }
    }
    let verb = if options.remove { "removed" } else { "recorded" };
    let note = if unheld == 0 { String::new() } else { format!(", {unheld} of them without a held file") };
    if failed > 0 {
        return Err(anyhow::anyhow!("{failed} of {total} patterns failed; the others are {verb}{note}").into());
    }
    let summary = format!("{total} of {total} patterns {verb}{note}");
    if options.ask.json {
        progress::print_above(&summary);
    } else {
        output::line(&summary)?;
    }
    Ok(())
}

/// conda spells `CHANNEL/PACKAGE` with `::`, which no key can contain.
fn parse(pattern: &str) -> Result<Target, String> {
    pattern.parse().or_else(|reason| pattern.replacen("::", "/", 1).parse().map_err(|_| reason))
}

fn route(target: &Target) -> String {
    format!("deny/{}", target.path)
}

impl Deny {
    fn method(&self) -> Method {
        if self.remove { Method::DELETE } else { Method::PUT }
    }

    fn query(&self) -> Vec<(&str, &str)> {
        Vec::from_iter(self.reason.as_deref().map(|text| ("reason", text)))
    }
}

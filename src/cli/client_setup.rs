//! The `setup` command, which prints the configuration of clients.

use anyhow::anyhow;
use clap::Args;
use datad_gossip::api::Mirror;

use super::{ask::typed, endpoint::Endpoint, failure::Failure, output};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip setup --at https://cache.example
  datad-gossip setup npm --at https://cache.example")]
pub(crate) struct Setup {
    /// Print only the mirrors of this kind or name, such as git, pypi or npm
    kind: Option<String>,
    #[command(flatten)]
    endpoint: Endpoint,
}

pub(super) async fn setup(options: &Setup) -> Result<(), Failure> {
    let url = options.endpoint.url().await;
    if !url.contains("://") {
        return Err(Failure::Usage("--at must be the URL that clients use, not a Unix socket".into()));
    }
    // The settings are of no use unless the node answers at that URL.
    let endpoint = options.endpoint.or_at(url.parse().ok().as_ref());
    let mirrors: Vec<Mirror> = typed(endpoint.get("mirrors", &[("url", &url)]).await?)?;
    let is_wanted =
        |mirror: &&Mirror| options.kind.as_ref().is_none_or(|kind| [&mirror.kind, &mirror.name].contains(&kind));
    let recipes: Vec<_> = mirrors.iter().filter(is_wanted).filter_map(|mirror| mirror.settings.as_deref()).collect();
    if recipes.is_empty() {
        let kinds: Vec<_> = mirrors.iter().map(|mirror| mirror.kind.as_str()).collect();
        let found = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
        return Err(anyhow!("{url} has no such mirror (it has {found}); add one with --mirror KIND=URL").into());
    }
    Ok(output::line(&recipes.join("\n\n"))?)
}

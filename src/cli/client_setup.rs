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
    let Some((_, host)) = url.split_once("://") else {
        return Err(Failure::Usage("--at must be the URL that clients use, not a Unix socket".into()));
    };
    let mirrors: Vec<Mirror> = typed(options.endpoint.get("mirrors", &[]).await?)?;
    let is_wanted =
        |mirror: &&Mirror| options.kind.as_ref().is_none_or(|kind| [&mirror.kind, &mirror.name].contains(&kind));
    let recipes: Vec<_> = mirrors.iter().filter(is_wanted).map(|mirror| recipe(mirror, &url, host)).collect();
    if recipes.is_empty() {
        let kinds: Vec<_> = mirrors.iter().map(|mirror| mirror.kind.as_str()).collect();
        let found = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
        return Err(anyhow!("{url} has no such mirror (it has {found}); add one with --mirror KIND=URL").into());
    }
    Ok(output::line(&recipes.join("\n\n"))?)
}

fn recipe(mirror: &Mirror, cluster: &str, host: &str) -> String {
    let Mirror { name, kind, .. } = mirror;
    let (url, is_plain) = (format!("{cluster}/{name}"), cluster.starts_with("http://"));
    match kind.as_str() {
        "git" => git(mirror, cluster),
        "pypi" => {
            let trust = if is_plain { format!("\nexport PIP_TRUSTED_HOST={host}") } else { String::new() };
            format!(
                "# {name}: pip and uv\nexport PIP_INDEX_URL={url}/simple/\nexport UV_DEFAULT_INDEX={url}/simple/{trust}"
            )
        }
        "npm" => format!("# {name}: npm and pnpm\nnpm config set registry={url}/ audit=false"),
        "hf" => format!("# {name}: huggingface_hub\nexport HF_ENDPOINT={url}"),
        "go" => format!("# {name}: go\nexport GOPROXY={url}"),
        "conda" => format!("# {name}: ~/.condarc. Append /CHANNEL if the origin has several\nchannels:\n  - {url}"),
        "apt" => format!("# {name}: /etc/apt/sources.list, with your suite and components\ndeb {url} stable main"),
        "cargo" => format!(
            "# {name}: ~/.cargo/config.toml\n[source.crates-io]\nreplace-with = \"datad\"\n\
             [registries.datad]\nindex = \"sparse+{url}/\"\ncredential-provider = \"cargo:token\""
        ),
        "maven" => format!(
            "<!-- {name}: ~/.m2/settings.xml -->\n<settings><mirrors>\n  \
             <mirror><id>{name}</id><mirrorOf>central</mirrorOf><url>{url}</url></mirror>\n</mirrors></settings>"
        ),
        "oci" => format!(
            "# {name}: pull {host}/{name}/IMAGE, or keep the image names of REGISTRY as follows\n\
             # podman and skopeo: /etc/containers/registries.conf\n[[registry]]\nprefix = \"REGISTRY\"\n\
             location = \"{host}/{name}\"\ninsecure = {is_plain}\n\
             # containerd: /etc/containerd/certs.d/REGISTRY/hosts.toml\n[host.\"{url}\"]\n\
             capabilities = [\"pull\", \"resolve\"]"
        ),
        _ => format!("# {name}: any HTTP client\ncurl -O {url}/PATH"),
    }
}

fn git(mirror: &Mirror, cluster: &str) -> String {
    let rewrites = mirror.replaces.iter().map(|(origin, prefix)| {
        format!(
            "\ngit config --global url.{cluster}/{prefix}.insteadOf {origin}\n\
             git config --global url.{origin}.pushInsteadOf {origin}"
        )
    });
    format!("# git: clone {cluster}/REPOSITORY{}", rewrites.collect::<String>())
}

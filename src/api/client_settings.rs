//! The client configuration for each kind of mirror, which `setup` and the status page show.

use super::mirrors::Mirror;
use crate::provider::STALE_PREFIX;

/// Most clients have one default source. Of the mirrors of a kind, that is the one named after it, or else the first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rank {
    Default,
    Further,
}

impl Mirror {
    /// Returns the commands or file contents that point clients at this mirror. `cluster` is the URL that they reach
    /// the cluster at.
    #[must_use]
    pub fn client_settings(&self, cluster: &str) -> String {
        self.settings_as(Rank::Default, cluster)
    }

    /// Gives each mirror settings that can be used together with all others. They have its public URL, or else `cluster`.
    #[cfg(feature = "gateway")]
    pub(crate) fn add_settings(mirrors: &mut [Self], cluster: &str) {
        for place in 0..mirrors.len() {
            let mirror = &mirrors[place];
            let of_kind = mirrors.iter().filter(|other| other.kind == mirror.kind);
            let default = of_kind.min_by_key(|other| other.name != other.kind);
            let rank = if default == Some(mirror) { Rank::Default } else { Rank::Further };
            mirrors[place].settings = Some(mirror.settings_as(rank, mirror.public_url.as_deref().unwrap_or(cluster)));
        }
    }

    fn settings_as(&self, rank: Rank, cluster: &str) -> String {
        let cluster = cluster.trim_end_matches('/');
        let host = cluster.split_once("://").map_or(cluster, |(_, host)| host);
        let further = (rank == Rank::Further).then(|| further_recipe(self, cluster, host)).flatten();
        let recipe = further.unwrap_or_else(|| recipe(self, cluster, host));
        if self.requires_login { format!("{recipe}\n{}", login(self, rank, cluster, host)) } else { recipe }
    }
}

/// Returns the settings that leave the client's default source to another mirror, or `None` if its kind has no such source.
fn further_recipe(mirror: &Mirror, cluster: &str, host: &str) -> Option<String> {
    let Mirror { name, kind, .. } = mirror;
    let url = format!("{cluster}/{name}");
    Some(match kind.as_str() {
        // An extra index would let either of the two supply any package.
        "pypi" => {
            let trust = if cluster.starts_with("http://") {
                format!(" --trusted-host {}", authority(host))
            } else {
                String::new()
            };
            format!("# {name}: pip and uv, for one command\n# pip install --index-url {url}/simple/{trust} PACKAGE")
        }
        "npm" => {
            format!("# {name}: npm and pnpm. Use the scope of its packages\nnpm config set @{name}:registry={url}/")
        }
        "hf" => format!("# {name}: huggingface_hub, for one command\n# HF_ENDPOINT={url} hf download MODEL"),
        "go" => format!("# {name}: go, for one command\n# GOPROXY={url} go get MODULE"),
        "conda" => {
            format!("# {name}: conda. Append /CHANNEL if the origin has several\nconda config --append channels {url}")
        }
        "cargo" => {
            let registry = cargo_registry(name, Rank::Further);
            format!(
                "# {name}: ~/.cargo/config.toml. A dependency selects it with registry = \"{registry}\"\n\
                 [registries.{registry}]\nindex = \"sparse+{url}/\"\ncredential-provider = \"cargo:token\""
            )
        }
        "maven" => format!(
            "<!-- {name}: in the <mirrors> of ~/.m2/settings.xml. <mirrorOf> is the id of the repository in your project -->\n\
             <mirror><id>{name}</id><mirrorOf>{name}</mirrorOf><url>{url}</url></mirror>"
        ),
        _ => return None,
    })
}

fn cargo_registry(name: &str, rank: Rank) -> String {
    match rank {
        Rank::Default => "datad".to_owned(),
        Rank::Further => format!("datad-{}", name.replace('.', "-")),
    }
}

fn recipe(mirror: &Mirror, cluster: &str, host: &str) -> String {
    let Mirror { name, kind, .. } = mirror;
    let url = format!("{cluster}/{name}");
    let is_plain = cluster.starts_with("http://");
    // Docker Hub's API host differs from the name in its images by this label.
    let registry = mirror.registry.as_deref().map_or("REGISTRY", |host| host.trim_start_matches("registry-1."));
    match kind.as_str() {
        "git" => git(mirror, cluster),
        "pypi" => {
            let authority = authority(host);
            let trust = if is_plain { format!("\nexport PIP_TRUSTED_HOST={authority}") } else { String::new() };
            format!(
                "# {name}: pip and uv\nexport PIP_INDEX_URL={url}/simple/\nexport UV_DEFAULT_INDEX={url}/simple/{trust}"
            )
        }
        "npm" => format!("# {name}: npm and pnpm\nnpm config set registry={url}/"),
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
            "# {name}: pull {host}/{name}/IMAGE, or keep the image names of {registry} as follows\n\
             # dockerd: pull by that name, because `registry-mirrors` does not use this login and then bypasses the cluster\n\
             # podman and skopeo: /etc/containers/registries.conf\n[[registry]]\nprefix = \"{registry}\"\n\
             location = \"{host}/{name}\"\ninsecure = {is_plain}\n\
             # containerd: /etc/containerd/certs.d/{registry}/hosts.toml\nserver = \"{url}\"\n[host.\"{url}\"]\n\
             capabilities = [\"pull\", \"resolve\"]"
        ),
        _ => format!("# {name}: any HTTP client\ncurl -O {url}/PATH"),
    }
}

/// Explains how a client sends its token. It is a comment, so that the recipe can be pasted as a whole.
fn login(mirror: &Mirror, rank: Rank, cluster: &str, host: &str) -> String {
    let Mirror { name, kind, .. } = mirror;
    let authority = authority(host);
    let machine =
        authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(authority, |(name, _)| name);
    match kind.as_str() {
        "npm" => format!("# login: npm config set //{host}/{name}/:_authToken=TOKEN"),
        "hf" => "# login: export HF_TOKEN=TOKEN".to_owned(),
        "cargo" => {
            let registry = cargo_registry(name, rank).to_uppercase().replace('-', "_");
            format!("# login: export CARGO_REGISTRIES_{registry}_TOKEN=TOKEN")
        }
        "oci" => format!(
            "# login, with your token as the password: skopeo login --username USER {authority}\n\
             # login for containerd, at the end of hosts.toml: header = {{ authorization = \"Bearer TOKEN\" }}"
        ),
        "apt" => format!("# login, in /etc/apt/auth.conf: machine {cluster}/{name} login USER password TOKEN"),
        "conda" => format!("# login: use the channel {}/{name}", cluster.replacen("://", "://USER:TOKEN@", 1)),
        "maven" => format!(
            "<!-- login, in <settings>: <servers><server><id>{name}</id><username>USER</username>\
             <password>TOKEN</password></server></servers> -->"
        ),
        "git" | "pypi" | "go" => {
            format!("# login, in ~/.netrc: machine {} login USER password TOKEN", machine.trim_matches(['[', ']']))
        }
        _ => "# login: add --oauth2-bearer TOKEN".to_owned(),
    }
}

/// Removes the path below which a gateway is served.
fn authority(host: &str) -> &str {
    host.split('/').next().unwrap_or(host)
}

fn git(mirror: &Mirror, cluster: &str) -> String {
    let rewrites = mirror.replaces.iter().map(|(origin, prefix)| {
        format!(
            "\ngit config --global url.{cluster}/{prefix}.insteadOf {origin}\n\
             git config --global url.{origin}.pushInsteadOf {origin}"
        )
    });
    let for_jobs = mirror.replaces.iter().map(|(origin, prefix)| {
        format!("\n#   git config --global url.{cluster}{STALE_PREFIX}/{prefix}.insteadOf {origin}")
    });
    format!(
        "# git: clone {cluster}/REPOSITORY{}\n\
         # In a throwaway workspace, such as a CI job, use {cluster}{STALE_PREFIX}/ instead. Clones, submodules and git dependencies\n\
         # then work while the origin is down. Not on a developer's machine: with stale branches, `git pull --rebase` drops pushed commits{}",
        rewrites.collect::<String>(),
        for_jobs.collect::<String>()
    )
}

//! The `doctor` command: diagnoses a machine, a node or a cluster, and suggests fixes.
//!
//! | file | what it looks at |
//! | --- | --- |
//! | `machine` | this machine, with the settings of a node that is to run here |
//! | `visit` | the cluster, as a node with these settings meets it |
//! | `clocks` | the clocks of nodes that do not gossip |
//! | `udp_probe` | whether packets get through to other nodes |
//! | `finding` | something that is wrong, and one thing to do about it |
//! | `cluster` | the state of a cluster, as a node reports it (pure) |

#[cfg(feature = "etcd")]
mod clocks;
mod cluster;
mod finding;
mod machine;
mod udp_probe;
mod visit;

use anyhow::anyhow;
use clap::Args;
use datad_gossip::internal::api::{Member, Status};

use self::finding::Finding;
use super::{
    admin,
    ask::typed,
    endpoint::{Endpoint, Place},
    failure::Failure,
    output,
    settings::Sources,
    setup::{Plan, lock},
    status::CHECK,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  # Before the first start of a node, or when it does not start:
  datad-gossip doctor --config /etc/datad-gossip/config.toml
  # A running cluster:
  datad-gossip doctor --at http://10.0.0.1:8400
  # With the ids and errors of an application's caches and actors:
  datad-gossip doctor --at http://10.0.0.1:8400 --admin-token-file admin.token

Given a node's settings, which it reads like `serve`, it checks this machine and joins the cluster as an observer.
`serve --help` lists them. It changes nothing. The exit status is 1 if it finds a problem.")]
pub(crate) struct Doctor {
    #[command(flatten)]
    place: Place,
    /// Print one JSON document
    #[arg(long, env = "DATAD_JSON")]
    json: bool,
    #[command(flatten)]
    sources: Sources,
}

pub(super) async fn doctor(doctor: Doctor) -> Result<(), Failure> {
    let found = if doctor.sources.are_given() && !doctor.place.is_given() {
        examine(&doctor.sources).await?
    } else {
        match ask(&doctor.place.with_token(doctor.sources.admin_token_file())).await {
            Ok((status, members)) => cluster::diagnose(&status, &members),
            // The settings may explain why that node is down.
            Err(error) if doctor.sources.are_given() => {
                let silent = Finding::new(format!("{error:#}"), "start that node, or remove --at and DATAD_AT");
                examine(&doctor.sources).await?.into_iter().chain([silent]).collect()
            }
            Err(error) => return Err(error.into()),
        }
    };
    let (notes, found): (Vec<_>, Vec<_>) = found.into_iter().partition(|finding| finding.is_note);
    if doctor.json {
        output::line(&serde_json::to_string(&found).map_err(anyhow::Error::from)?)?;
    } else {
        for Finding { wrong, advice, .. } in &found {
            output::line(&format!("- {wrong}\n  {advice}"))?;
        }
        for Finding { wrong, advice, .. } in &notes {
            output::line(&format!("note: {wrong}\n  {advice}"))?;
        }
    }
    match found.len() {
        0 if doctor.json => Ok(()),
        0 => Ok(output::line("no problems found")?),
        1 => Err(anyhow!("1 problem found").into()),
        count => Err(anyhow!("{count} problems found").into()),
    }
}

/// Checks this machine and the cluster for a node with these settings.
async fn examine(sources: &Sources) -> anyhow::Result<Vec<Finding>> {
    let plan = match sources.read().and_then(Plan::of) {
        Ok(plan) => plan,
        Err(Failure::Usage(wrong)) => return Ok(vec![Finding::new(wrong, "fix the settings")]),
        Err(Failure::Failed(error)) => return Ok(vec![Finding::new(format!("{error:#}"), "fix the settings")]),
    };
    let mut found = machine::look(&plan).await;
    let socket = plan.data.join(admin::SOCKET);
    // A running node locks its data folder, so query the node instead.
    let seen = if socket.exists() && lock(&plan.data).is_err() {
        Some(ask(&Place::of_socket(socket).with_token(None)).await?)
    } else {
        found.extend(machine::look_at_ports(&plan));
        visit::visit(&plan).await.unwrap_or_else(|wrong| {
            found.push(wrong);
            None
        })
    };
    if let Some((mut status, members)) = seen {
        found.extend(udp_probe::check(&mut status, &members).await);
        found.extend(cluster::diagnose(&status, &members));
    }
    Ok(found)
}

/// Asks a running node about its cluster.
async fn ask(endpoint: &Endpoint) -> anyhow::Result<(Status, Vec<Member>)> {
    let status = typed(endpoint.get("status", CHECK).await?)?;
    endpoint.check_token();
    Ok((status, typed(endpoint.get("members", &[]).await?)?))
}

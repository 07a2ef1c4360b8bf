//! Asks the members about their caches and actors. Reports are requested on demand, so they are current and add no gossip.
//! Observers are not asked, so their reads show only in their own metrics.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use serde::{Deserialize, Serialize};

use crate::{
    app::common::calls::{self, Address, Call, Link, WhenFull},
    client::Client,
    core::{
        app::report::AppReport,
        health::{Finding, diagnose_app, has_departed},
        membership::{Member, MemberState, View},
    },
    key::{Key, NodeName},
    provider::Handlers,
    runtime::Shared,
};

const SERVICE: (&str, u16) = ("node/app", 1);
/// How long a member may take to reply.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// Who reads a survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// May see the application's ids and errors.
    Admin,
    Monitor,
}

/// The reports of the members that have caches or actors.
pub(crate) struct Survey {
    pub(crate) view: Arc<View>,
    pub(crate) audience: Audience,
    pub(crate) reports: BTreeMap<NodeName, AppReport>,
    /// The members without a report, with the reasons.
    pub(crate) missing: BTreeMap<NodeName, &'static str>,
}

#[derive(Serialize, Deserialize)]
struct Report;

impl Call for Report {
    type Reply = AppReport;
    const METHOD: &'static str = "report";
}

/// Lets a node answer surveys, once `link` is set.
pub(crate) fn register(handlers: Handlers, link: &Link<Shared>) -> Handlers {
    calls::serve(handlers, SERVICE, link, |shared: Arc<Shared>, _, Report| async move {
        shared.context.services.report().await
    })
}

/// # Problems of caches and actors
impl Client {
    /// Asks all live members about their health, and returns what is wrong, most serious first. This takes up to five
    /// seconds if some do not respond.
    ///
    /// Findings about caches and actors quote the application's ids and errors.
    pub async fn check(&self) -> Vec<Finding> {
        self.check_for(Audience::Admin).await
    }

    pub(crate) fn check_for(&self, audience: Audience) -> BoxFuture<'_, Vec<Finding>> {
        Box::pin(async move {
            let (mut findings, survey) = tokio::join!(biased; self.check_nodes(), self.survey(audience));
            findings.extend(diagnose_app(&survey.view, &survey.reports));
            findings.sort_by_key(|finding| finding.severity);
            findings
        })
    }

    pub(crate) fn survey(&self, audience: Audience) -> BoxFuture<'_, Survey> {
        Box::pin(async move {
            let view = self.view();
            let members = Vec::from_iter(view.members().filter(|member| should_report(member)));
            let replies = join_all(members.iter().map(|member| ask(self.shared(), member).boxed())).await;
            let mut survey =
                Survey { view: view.clone(), audience, reports: BTreeMap::new(), missing: BTreeMap::new() };
            for (member, reply) in members.into_iter().zip(replies) {
                match reply {
                    Ok(mut report) => {
                        if audience != Audience::Admin {
                            report.redact();
                        }
                        survey.reports.insert(member.name.clone(), report);
                    }
                    Err(reason) => {
                        survey.missing.insert(member.name.clone(), reason);
                    }
                }
            }
            survey
        })
    }
}

fn should_report(member: &Member) -> bool {
    member.services().next().is_some() && member.state != MemberState::Left && !has_departed(member)
}

async fn ask(shared: &Arc<Shared>, member: &Member) -> Result<AppReport, &'static str> {
    if !member.state.is_alive() {
        return Err(if member.state == MemberState::Dead { "dead" } else { "stopped" });
    }
    let to = Address { node: &member.name, service: SERVICE.0, version: SERVICE.1 };
    let key = Key::new("all").expect("it is a valid key");
    calls::send(shared, to, &key, &Report, TIMEOUT, WhenFull::Wait).await.map_err(|_| "no response")
}

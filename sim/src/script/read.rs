//! Reads scripts: whether one can be run, and which line of it is to blame if not.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::key::{Key, NodeName};
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::{Cluster, ETCD_MEMBERS, Fault, FaultKind, KEYS_MAX, LASTS_MAX, MACHINES_MAX, Name, Script, Traffic};

/// The longest value of a run, which is kept in memory.
const VALUE_BYTES_MAX: u64 = 64 << 20;

/// Why a script cannot be run.
#[derive(Debug, thiserror::Error)]
#[error("{}{reason}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct ScriptError {
    reason: String,
    line: Option<usize>,
    /// The field with the mistake, such as `data.keys` or `fault.2`.
    field: String,
    /// The text in that field that is the mistake.
    culprit: String,
}

impl ScriptError {
    pub(super) fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), line: None, field: field.into(), culprit: String::new() }
    }

    fn about(self, culprit: &str) -> Self {
        Self { culprit: culprit.to_owned(), ..self }
    }

    /// The same, with the line of `text`.
    fn in_text(self, text: &str) -> Self {
        let line = |offset: usize| text[..offset].matches('\n').count() + 1;
        Self { line: offset_of(text, &self.field, &self.culprit).map(line), ..self }
    }
}

/// The error of the first fault that cannot be read. toml only tells which one that is, because it reads its
/// fields together. The wrong field is the one without which the error is another one.
fn wrong_fault(text: &str) -> Option<ScriptError> {
    let document: toml::Table = text.parse().ok()?;
    let error = |fault: &toml::Table| Fault::deserialize(fault.clone()).err().map(|error| error.message().to_owned());
    let faults = document.get("fault")?.as_array()?.iter().enumerate();
    let (number, fault, reason) =
        faults.filter_map(|(number, fault)| Some((number, fault.as_table()?, error(fault.as_table()?)?))).next()?;
    let is_wrong = |name: &&str| {
        let mut rest = fault.clone();
        rest.remove(*name).is_some() && error(&rest).as_ref() != Some(&reason)
    };
    // Without these three, a fault always has another error.
    let (common, own): (Vec<&str>, Vec<&str>) =
        fault.keys().map(String::as_str).partition(|name| ["at", "for", "kind"].contains(name));
    let name = own.into_iter().chain(common).find(is_wrong)?;
    Some(ScriptError::new(format!("fault.{number}.{name}"), format!("{name}: {reason}")).in_text(text))
}

/// Whether the text sets this field.
fn is_set(text: &str, field: &str) -> bool {
    DeTable::parse(text)
        .is_ok_and(|document| find(&DeValue::Table(document.into_inner()), field).len() == parts(field).count())
}

/// Where the field begins, or the innermost table around it, or `culprit` inside of it.
fn offset_of(text: &str, field: &str, culprit: &str) -> Option<usize> {
    let document = DeValue::Table(DeTable::parse(text).ok()?.into_inner());
    let (offset, value) = find(&document, field).pop()?;
    offset_in(value, culprit).or(Some(offset))
}

fn parts(field: &str) -> impl Iterator<Item = &str> {
    field.split('.').filter(|part| !part.is_empty())
}

/// The values on the way to this field, as far as they are set, each with its place.
fn find<'a>(document: &'a DeValue<'_>, field: &str) -> Vec<(usize, &'a DeValue<'a>)> {
    let mut found: Vec<(usize, &DeValue<'_>)> = Vec::new();
    let mut value = document;
    for part in parts(field) {
        let inner = match value {
            DeValue::Table(table) => {
                table.iter().find(|(name, _)| name.get_ref() == part).map(|(name, inner)| (name.span().start, inner))
            }
            DeValue::Array(array) => {
                part.parse().ok().and_then(|at: usize| array.get(at)).map(|inner| (inner.span().start, inner))
            }
            _ => None,
        };
        let Some((offset, inner)) = inner else { break };
        value = inner.get_ref();
        found.push((offset, value));
    }
    found
}

/// Where this text stands in a value.
fn offset_in(value: &DeValue<'_>, culprit: &str) -> Option<usize> {
    let inside = |inner: &toml::Spanned<DeValue<'_>>| match inner.get_ref() {
        DeValue::String(text) => (text == culprit).then(|| inner.span().start),
        value => offset_in(value, culprit),
    };
    match value {
        DeValue::Table(table) => table.values().find_map(inside),
        DeValue::Array(array) => array.iter().find_map(inside),
        _ => None,
    }
}

impl Script {
    /// Reads a script.
    ///
    /// # Errors
    /// It is not a script, or cannot be run; with the position and the reason.
    pub fn parse(text: &str) -> Result<Self, ScriptError> {
        let mut script: Self = toml::from_str(text)
            .map_err(|error| wrong_fault(text).unwrap_or(ScriptError::new("", error.to_string())))?;
        if !is_set(text, "network.latency") {
            // Other links add nothing by default.
            script.network.latency = Self::default().network.latency;
        }
        script.check().map_err(|error| error.in_text(text))?;
        Ok(script)
    }

    /// Checks that it can be run.
    ///
    /// # Errors
    /// It cannot be run, with the reason.
    pub fn check(&self) -> Result<(), ScriptError> {
        let refuse = |field: &str, reason: String| Err(ScriptError::new(field, format!("{field}: {reason}")));
        let Cluster { nodes, clients, later, etcd, pods, .. } = self.cluster;
        if nodes == 0 || later >= nodes || nodes + clients > MACHINES_MAX {
            let reason = format!("must have 1 to {MACHINES_MAX} machines, including a node that runs from the start");
            return refuse("cluster", reason);
        }
        if pods && self.sicknesses.iter().any(|sickness| matches!(sickness.kind, super::SicknessKind::NewAddress {})) {
            return refuse("cluster.pods", "cannot be combined with new-address".into());
        }
        if self.node.zone.is_some() {
            return refuse("node.zone", "use cluster.zones instead".into());
        }
        if self.lasts > LASTS_MAX {
            return refuse("lasts", "must be at most seven days".into());
        }
        if self.data.keys == 0 || self.data.keys > KEYS_MAX {
            return refuse("data.keys", format!("must be between 1 and {KEYS_MAX}"));
        }
        if self.data.scale == 0 {
            return refuse("data.scale", "must be at least 1".into());
        }
        if !(1..=VALUE_BYTES_MAX.saturating_mul(self.data.scale)).contains(&(self.data.value_bytes_max as u64)) {
            return refuse("data.value_bytes_max", "must be between 1 byte and 64 MiB times data.scale".into());
        }
        if self.network.latency < Duration::from_millis(1) {
            return refuse("network.latency", "must be at least 1ms, the resolution of the simulated clock".into());
        }
        if let Some(traffic) = self.traffic {
            let Traffic { per_second, skew, herds, slow, updates, intents, http } = traffic;
            let shares = [herds, slow, updates, intents, http].iter().all(|share| (0.0..=1.0).contains(share));
            if !(0.001..=100_000.0).contains(&per_second) || !(0.0..=10.0).contains(&skew) || !shares {
                let reason = "per_second must be 0.001 to 100000; skew must be 0 to 10; herds, slow, updates, \
                     intents and http must be 0 to 1";
                return refuse("traffic", reason.into());
            }
        }
        self.node.check().or_else(|error| refuse("node", error.to_string()))?;
        self.limits.check().or_else(|reason| refuse("limits", reason))?;
        self.network.check().or_else(|reason| refuse("network", reason))?;
        let machines: BTreeSet<Name> = self.machines().into_iter().collect();
        let members: &[&str] = if etcd { &ETCD_MEMBERS } else { &[] };
        for (number, fault) in self.faults.iter().enumerate() {
            check_fault(number, fault, &machines, members)?;
        }
        let is_node = |name: &Name| name.starts_with('n') && machines.contains(name);
        if let Some(number) = self.sicknesses.iter().position(|sickness| !is_node(&sickness.node)) {
            return refuse(&format!("sickness.{number}.node"), "there is no such node".into());
        }
        if let Some(number) = self.triggers.iter().position(|it| it.kind.is_of_request() && it.on.is_of_node()) {
            return refuse(
                &format!("trigger.{number}.kind"),
                "only a read or a write can be delayed or disconnected".into(),
            );
        }
        let is_nowhere = |(_, request): &(usize, &super::Request)| !machines.contains(&request.node);
        if let Some((number, request)) = self.requests.iter().enumerate().find(is_nowhere) {
            let reason = format!("request at {:?}: there is no machine {}", request.at, request.node);
            return Err(ScriptError::new(format!("request.{number}"), reason).about(&request.node));
        }
        if self.core().is_empty() {
            return refuse(
                "fault",
                "permanent faults leave no healthy core of machines; limit a fault's duration with `for`".into(),
            );
        }
        Ok(())
    }
}

fn check_fault(number: usize, fault: &Fault, machines: &BTreeSet<Name>, etcd: &[&str]) -> Result<(), ScriptError> {
    let kind = fault.kind.name();
    let refuse = |culprit: &str, reason: String| {
        let reason = format!("fault `{kind}` at {:?}: {reason}", fault.at);
        Err(ScriptError::new(format!("fault.{number}"), reason).about(culprit))
    };
    let is_member = |name: &str| etcd.contains(&name);
    let of_links =
        matches!(fault.kind, FaultKind::Cut { .. } | FaultKind::Flap { .. } | FaultKind::DegradedLinks { .. });
    let is_there = |name: &&Name| machines.contains(*name) || (of_links && is_member(name));
    if let Some(name) = fault.kind.machines().into_iter().find(|name| !is_there(name)) {
        return refuse(name, format!("there is no machine {name}"));
    }
    if let Some(key) = fault.kind.keys().iter().find(|key| Key::new(key.as_str()).is_err()) {
        return refuse(key, format!("`{key}` is not a valid key"));
    }
    match &fault.kind {
        FaultKind::EtcdDown { .. } | FaultKind::EtcdFull {} | FaultKind::EtcdLost {} if etcd.is_empty() => {
            refuse("", "the cluster has no etcd: set cluster.etcd".into())
        }
        FaultKind::EtcdDown { members } => match members.iter().find(|name| !is_member(name)) {
            Some(name) => refuse(name, format!("etcd has no member {name}, only {}", etcd.join(", "))),
            None => Ok(()),
        },
        FaultKind::DegradedLinks { link, .. } => link.check().or_else(|reason| refuse("", reason)),
        FaultKind::Slow { every, .. } | FaultKind::Flap { every, .. } if every.is_zero() => {
            refuse("", "every: must be at least 1ms".into())
        }
        FaultKind::Stranger { name, .. } if NodeName::new(name.as_str()).is_err() => {
            refuse(name, format!("`{name}` is not a valid node name"))
        }
        _ => Ok(()),
    }
}

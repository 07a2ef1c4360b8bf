//! The actor types and caches of a member, which it announces among its capabilities (pure).

use std::{collections::BTreeSet, fmt};

use super::{
    capabilities::{Capability, EXPECTED_BY_0_7_OF_SERVICES},
    view::Member,
};

/// One version of an actor type or a cache.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ServiceId {
    /// The kind and the application's name for it, such as `actor/counter`.
    pub(crate) name: String,
    pub(crate) version: u16,
}

impl fmt::Display for ServiceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name, self.version)
    }
}

impl ServiceId {
    /// Returns the capability which says that a node has no actor of this type, after so many claims.
    pub(crate) fn idle_capability(&self, claims: impl fmt::Display) -> String {
        format!("idle:{self}:{claims}").replace('/', ":")
    }
}

/// The services of this node. They do not change while it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Services {
    pub(crate) ids: BTreeSet<ServiceId>,
    /// See [`Capability::NO_DATA`].
    pub(crate) has_no_data: bool,
    /// See [`Member::is_disposable`].
    pub(crate) is_disposable: bool,
    /// Whether the node hosts no actors until its application says so.
    pub(crate) defers_hosting: bool,
    /// Whether it announces only what release 0.7.0 does, in a simulation.
    pub(crate) is_previous_release: bool,
}

impl Services {
    /// Lists the capabilities that announce them.
    pub(crate) fn capabilities(&self) -> impl Iterator<Item = String> {
        let has_services = !self.ids.is_empty();
        let flags = [
            (Capability::NO_DATA, self.has_no_data),
            (Capability::DISPOSABLE, self.is_disposable),
            (Capability(EXPECTED_BY_0_7_OF_SERVICES), has_services),
            (Capability::GUARDS, has_services && !self.is_previous_release),
            (Capability::PUSHES, has_services && !self.is_previous_release),
            (Capability::REMOVALS, !self.is_previous_release),
        ];
        let set = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(capability, _)| capability.0.to_owned());
        self.ids.iter().map(ServiceId::to_string).chain(set)
    }
}

impl Member {
    /// Returns the number in its [`ServiceId::idle_capability`], if it announces one.
    pub(crate) fn idle_after(&self, service: &ServiceId) -> Option<u64> {
        self.capabilities.number(&service.idle_capability(""))
    }

    /// Returns its versions of the service `name`.
    pub(crate) fn versions_of(&self, name: &str) -> BTreeSet<u16> {
        let prefix = format!("{name}/");
        self.capabilities.starting_with(&prefix).filter_map(|id| id[prefix.len()..].parse().ok()).collect()
    }

    /// Lists the names and versions of its services.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&str, u16)> {
        let ids = self.capabilities.text().split(',').filter_map(|capability| capability.rsplit_once('/'));
        ids.filter_map(|(name, version)| Some((name, version.parse().ok()?)))
    }
}

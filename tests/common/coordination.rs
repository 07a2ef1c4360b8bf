//! Selects at run time how the clusters of the tests are coordinated, so that one build serves both modes.

/// How the nodes of a test find each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coordination {
    Gossip,
    /// Each cluster starts a private etcd.
    #[cfg(feature = "etcd")]
    Etcd,
}

impl Coordination {
    /// Returns the mode that `TEST_COORDINATION` names. The default is gossip.
    pub(crate) fn selected() -> Self {
        match std::env::var("TEST_COORDINATION").unwrap_or_default().as_str() {
            "" | "gossip" => Self::Gossip,
            #[cfg(feature = "etcd")]
            "etcd" => Self::Etcd,
            other => panic!("TEST_COORDINATION is {other:?}; use gossip, or etcd with the feature of that name"),
        }
    }

    pub(crate) fn is_etcd(self) -> bool {
        self != Self::Gossip
    }
}

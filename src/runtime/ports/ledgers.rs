//! Requests to the registry for ledger replication. With etcd there are no ledgers, and no actor serves this port.

use tokio::sync::oneshot;

use crate::{
    core::{
        membership::LedgerDigest,
        registry::{Delta, Position, Presumed, Presumption},
    },
    key::{Key, NodeName},
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Marks of the others' ledgers arrived by gossip.
    MarksSeen(Vec<(NodeName, u64, LedgerDigest)>),
    /// A delta arrived. The reply says whether it could be applied.
    Received { node: NodeName, delta: Box<Delta>, reply: oneshot::Sender<bool> },
    /// Asks for the claims of a ledger beyond a position; without a name, of this node's own
    /// ledger.
    DeltaSince { node: Option<NodeName>, position: Position, reply: oneshot::Sender<Option<Delta>> },
    /// Asks how much of a ledger is known.
    PositionOf { node: NodeName, reply: oneshot::Sender<Position> },
    /// Asks what the copy of a ledger presumes.
    PresumptionOf { node: NodeName, reply: oneshot::Sender<Option<Presumption>> },
    /// Asks for presumed keys on behalf of another copy.
    PresumedFor { node: NodeName, other: Presumption, after: Option<Key>, reply: oneshot::Sender<Presumed> },
    /// Presumed keys of another copy arrived.
    Presume { node: NodeName, asked: Presumption, keys: Presumed, reply: oneshot::Sender<()> },
}

impl Mailbox<Request> {
    /// Reports the incarnations and marks of the others' ledgers from gossip.
    pub(crate) fn marks_seen(&self, marks: Vec<(NodeName, u64, LedgerDigest)>) {
        let _ = self.send(Request::MarksSeen(marks));
    }

    /// Applies a delta of the ledger of `node`. Returns whether it continues the local replica.
    pub(crate) async fn received(&self, node: NodeName, delta: Box<Delta>) -> Result<bool, Gone> {
        self.ask(|reply| Request::Received { node, delta, reply }).await
    }

    /// Returns the changes after `position` in the ledger of `node`, or in this node's own.
    pub(crate) async fn delta_since(&self, node: Option<NodeName>, position: Position) -> Result<Option<Delta>, Gone> {
        self.ask(|reply| Request::DeltaSince { node, position, reply }).await
    }

    /// Returns the position from which a peer should send the ledger of `node`.
    pub(crate) async fn position_of(&self, node: NodeName) -> Result<Position, Gone> {
        self.ask(|reply| Request::PositionOf { node, reply }).await
    }

    /// Returns what the ledger replica of `node` presumes, unless it is settled or absent.
    pub(crate) async fn presumption_of(&self, node: NodeName) -> Result<Option<Presumption>, Gone> {
        self.ask(|reply| Request::PresumptionOf { node, reply }).await
    }

    /// Returns the next presumed keys of `node` after `after`, if the `other` replica may lack them.
    pub(crate) async fn presumed_for(
        &self,
        node: NodeName,
        other: Presumption,
        after: Option<Key>,
    ) -> Result<Presumed, Gone> {
        self.ask(|reply| Request::PresumedFor { node, other, after, reply }).await
    }

    /// Passes on the keys that another copy of the ledger of `node` has sent for `asked`.
    pub(crate) async fn presume(&self, node: NodeName, asked: Presumption, keys: Presumed) -> Result<(), Gone> {
        self.ask(|reply| Request::Presume { node, asked, keys, reply }).await
    }
}

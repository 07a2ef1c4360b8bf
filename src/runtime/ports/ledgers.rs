//! Requests of gossip and of the streams between nodes to the registry: the exchange of ledgers.
//! With etcd there are no ledgers, and no actor serves this port.

use tokio::sync::oneshot;

use crate::{
    core::{
        membership::LedgerDigest,
        registry::{Delta, Position, Sender},
    },
    key::NodeName,
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Marks of the others' ledgers arrived by gossip.
    MarksSeen(Vec<(NodeName, u64, LedgerDigest)>),
    /// A part of a ledger arrived. The reply tells whether it fits.
    Received { node: NodeName, delta: Box<Delta>, sender: Sender, reply: oneshot::Sender<bool> },
    /// Asks for the claims of a ledger beyond a position; without a name, of this node's own
    /// ledger.
    DeltaSince { node: Option<NodeName>, position: Position, reply: oneshot::Sender<Option<Delta>> },
    /// Asks from where `sender` is to send a ledger.
    PositionOf { node: NodeName, sender: Sender, reply: oneshot::Sender<Position> },
}

impl Mailbox<Request> {
    /// Reports the incarnations and marks of the others' ledgers from gossip.
    pub(crate) fn marks_seen(&self, marks: Vec<(NodeName, u64, LedgerDigest)>) {
        let _ = self.send(Request::MarksSeen(marks));
    }

    /// Passes on a part of the ledger of `node`. Returns whether it continues the known part.
    pub(crate) async fn received(&self, node: NodeName, delta: Box<Delta>, sender: Sender) -> Result<bool, Gone> {
        self.ask(|reply| Request::Received { node, delta, sender, reply }).await
    }

    /// The known part of the ledger of `node` beyond `position`, or of this node's own; `None` if
    /// there is none.
    pub(crate) async fn delta_since(&self, node: Option<NodeName>, position: Position) -> Result<Option<Delta>, Gone> {
        self.ask(|reply| Request::DeltaSince { node, position, reply }).await
    }

    /// The position from which `sender` is to send the ledger of `node`.
    pub(crate) async fn position_of(&self, node: NodeName, sender: Sender) -> Result<Position, Gone> {
        self.ask(|reply| Request::PositionOf { node, sender, reply }).await
    }
}

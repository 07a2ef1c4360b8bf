//! Requests of gossip and of the streams between nodes to the registry: the exchange of ledgers.
//! With etcd there are no ledgers, and no actor serves this port.

use tokio::sync::oneshot;

use crate::{
    core::{
        membership::LedgerDigest,
        registry::{Delta, Position, Presumed, Presumption, Sender},
    },
    key::{Key, NodeName},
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

    /// What the copy of the ledger of `node` presumes; `None` if it is settled, or there is none.
    pub(crate) async fn presumption_of(&self, node: NodeName) -> Result<Option<Presumption>, Gone> {
        self.ask(|reply| Request::PresumptionOf { node, reply }).await
    }

    /// The next keys after `after` that this node presumes of `node`, if they can be news to the `other` copy.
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

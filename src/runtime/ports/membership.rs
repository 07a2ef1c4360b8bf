//! Requests to membership.

use tokio::sync::oneshot;

use crate::{
    core::membership::{AdvertisedState, GoneMembers, RemoveError},
    key::NodeName,
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Announce a state of this node.
    Announce(AdvertisedState),
    /// Whether this node accepts new keys, which keys are hot here, or where it is absent, may have changed.
    LoadChanged,
    /// Asks which departed members this node remembers.
    TellGone(oneshot::Sender<GoneMembers>),
    /// Remove a departed member from the list, here and everywhere.
    Remove { name: NodeName, reply: oneshot::Sender<Result<(), RemoveError>> },
    /// Announce a permanent or temporary departure. The reply comes once it has had time to spread.
    Leave { goodbye: AdvertisedState, reply: oneshot::Sender<()> },
}

impl Mailbox<Request> {
    /// Announces a state, unless a later one was announced before.
    ///
    /// # Errors
    /// Membership does not run (yet); the state is not announced.
    pub(crate) fn announce(&self, state: AdvertisedState) -> Result<(), Gone> {
        self.send(Request::Announce(state))
    }

    /// Reports that whether this node accepts new keys, which keys are hot here, or where it is absent, may have changed.
    pub(crate) fn load_changed(&self) {
        let _ = self.send(Request::LoadChanged);
    }

    /// Returns the departed members that this node remembers.
    pub(crate) async fn gone_list(&self) -> Result<GoneMembers, Gone> {
        self.ask(Request::TellGone).await
    }

    /// Removes a departed member from the list, here and, through gossip, everywhere.
    pub(crate) async fn remove(&self, name: NodeName) -> Result<Result<(), RemoveError>, Gone> {
        self.ask(|reply| Request::Remove { name, reply }).await
    }

    /// Announces this node's departure, and waits for that to spread.
    pub(crate) async fn leave(&self, goodbye: AdvertisedState) -> Result<(), Gone> {
        self.ask(|reply| Request::Leave { goodbye, reply }).await
    }
}

//! The requests to each actor.
//!
//! A port is an enum of requests with the methods that send them. Callers depend on the port, and the supervisor
//! decides which actor serves it. With etcd, different actors serve membership and the registry, and none serves
//! [`ledgers`].
//!
//! If the actor is not running, a method without a reply drops its request: it is either repeated or rediscovered by
//! the restarted actor. A method with a reply returns [`Gone`](super::mailbox::Gone). All are cancel safe, but the
//! actor may still process the request.

pub(crate) mod balancer;
pub(crate) mod catalog;
pub(crate) mod ledgers;
pub(crate) mod membership;
pub(crate) mod refresher;
pub(crate) mod registry;
pub(crate) mod router;
pub(crate) mod updater;

use crate::runtime::mailbox::Mailbox;

/// The mailboxes of the actors of one node.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    pub(crate) membership: Mailbox<membership::Request>,
    pub(crate) registry: Mailbox<registry::Request>,
    /// Empty where etcd coordinates.
    pub(crate) ledgers: Mailbox<ledgers::Request>,
    pub(crate) catalog: Mailbox<catalog::Request>,
    pub(crate) updater: Mailbox<updater::Request>,
    pub(crate) balancer: Mailbox<balancer::Request>,
    pub(crate) router: Mailbox<router::Request>,
    /// Empty if no key has to be refreshed.
    pub(crate) refresher: Mailbox<refresher::Request>,
}

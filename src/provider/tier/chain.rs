//! The `CDN-Loop` header (RFC 8586). Pure.
//!
//! A fetch is shared by many clients, so one of them must not be able to make it look like a loop. Ids are therefore random and
//! sent only towards the origin, and the entries of other products are not forwarded.

use http::{HeaderMap, HeaderName, HeaderValue};

pub(super) const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");
const PRODUCT: &str = "datad-gossip";
/// Bounds the size of the header. The oldest entries are dropped.
const ENTRIES_MAX: usize = 16;

/// Identifies one run of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct NodeId(pub(crate) u64);

/// The nodes that are waiting for a request, starting at the lowest tier.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Chain(Vec<NodeId>);

impl Chain {
    /// Parses the header `name`. Returns `None` if it has no entry of this product.
    pub(crate) fn parse(headers: &HeaderMap, name: &HeaderName) -> Option<Self> {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        let entries =
            values.flat_map(|value| value.split(',')).map(|entry| entry.split_once(';').unwrap_or((entry, "")));
        let mut own = entries.filter(|(product, _)| product.trim() == PRODUCT).peekable();
        own.peek()?;
        let ids = own.filter_map(|(_, parameter)| u64::from_str_radix(parameter.trim().strip_prefix("id=")?, 16).ok());
        Some(ids.map(NodeId).fold(Self::default(), Self::with))
    }

    /// Appends a node.
    pub(crate) fn with(mut self, id: NodeId) -> Self {
        self.0.drain(..self.0.len().saturating_sub(ENTRIES_MAX - 1));
        self.0.push(id);
        self
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.0.contains(&id)
    }

    pub(crate) fn to_value(&self) -> HeaderValue {
        if self.0.is_empty() {
            return HeaderValue::from_static(PRODUCT);
        }
        let entries: Vec<_> = self.0.iter().map(|NodeId(id)| format!("{PRODUCT}; id={id:016x}")).collect();
        entries.join(", ").try_into().expect("the entries are ASCII")
    }
}

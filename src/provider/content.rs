//! The keys of content that a mirror stores once, whatever its names. Pure.
//!
//! ```text
//! MIRROR/%63ontent/@blobs/ID     the content, which may have blocks. No request path maps to it
//! NAME/%23datad-link=ID          a link: the origin has confirmed that NAME has this content
//! NAME/%23datad-link=            a lookup, which finds the id of a name that does not contain it
//! ```
//!
//! A link is a small key that belongs to the repository of its name. Its key alone says what it refers to, so each node learns
//! from the registry who uses which content.

use crate::key::Key;

const CONTENT: &str = "/%63ontent/@blobs/";
const LINK: &str = "/%23datad-link=";
/// The pseudo-header in the key of a link.
pub(crate) const LINK_HEADER: &str = "datad-link";

/// A request extension for shared content: the block tag of the client's repository. Unverified blocks with another tag were
/// fetched from another repository.
#[derive(Debug, Clone)]
pub(crate) struct Supplier(pub(crate) String);

/// Returns the key of a link, or with an empty `id` that of a lookup. It is `None` if it would be too long.
pub(crate) fn link(name: &Key, id: &str) -> Option<Key> {
    Key::new(format!("{name}{LINK}{id}")).ok()
}

/// Returns the name and the id of a link or a lookup.
pub(crate) fn parse_link(key: &Key) -> Option<(&str, &str)> {
    key.as_str().split_once(LINK)
}

/// Returns the content that `key` refers to, if it is a link.
pub(crate) fn target(key: &Key) -> Option<Key> {
    let (name, id) = parse_link(key).filter(|(_, id)| !id.is_empty())?;
    Key::new([name.split_once('/')?.0, CONTENT, id].concat()).ok()
}

/// Returns the id of the shared content that `key` is, or is a block of.
pub(crate) fn id(key: &Key) -> Option<&str> {
    key.as_str()[key.as_str().find('/')?..].strip_prefix(CONTENT)?.split('/').next()
}

/// Returns the key of the shared content that `key` is, or is a block of.
pub(crate) fn of(key: &Key) -> Option<&str> {
    Some(&key.as_str()[..id(key)?.len() + key.as_str().find('/')? + CONTENT.len()])
}

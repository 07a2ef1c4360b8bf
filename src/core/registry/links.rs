//! The known [links](crate::provider::content), by their names and by their content.

use std::collections::BTreeMap;

use crate::{key::Key, provider::content};

#[derive(Debug, Default)]
pub(super) struct Links {
    pub(super) by_name: BTreeMap<String, Key>,
    /// Oldest first.
    pub(super) by_content: BTreeMap<Key, Vec<Key>>,
}

impl Links {
    pub(super) fn set(&mut self, link: &Key, is_held: bool) {
        let Some(((name, _), target)) = content::parse_link(link).zip(content::target(link)) else { return };
        let links = self.by_content.entry(target.clone()).or_default();
        if !is_held {
            links.retain(|other| other != link);
            if self.by_name.get(name) == Some(link) {
                self.by_name.remove(name);
            }
        } else if !links.contains(link) {
            links.push(link.clone());
            self.by_name.insert(name.to_owned(), link.clone());
        }
        if links.is_empty() {
            self.by_content.remove(&target);
        }
    }
}

//! Pages through all known keys, so that a scan never blocks the registry for long.

use futures::{Stream, stream::try_unfold};

use crate::{
    key::Key,
    runtime::{
        mailbox::{Gone, Mailbox},
        ports::registry::{Request, Which},
    },
};

/// One page of keys, in order.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) keys: Vec<Key>,
    /// The key after which the next page begins; `None` on the last page.
    pub(crate) next: Option<Key>,
}

/// Returns up to `size` keys after `after`.
pub(crate) async fn page(registry: &Mailbox<Request>, after: Option<Key>, size: usize) -> Result<Page, Gone> {
    let keys = registry.keys(Which::All, after, "", size).await?;
    let next = keys.last().filter(|_| keys.len() == size).cloned();
    Ok(Page { keys, next })
}

/// Streams the pages after `after`, until the first error.
pub(crate) fn pages(
    registry: &Mailbox<Request>,
    after: Option<Key>,
    size: usize,
) -> impl Stream<Item = Result<Page, Gone>> + Send {
    // The outer `None` is the end, the inner one the beginning.
    try_unfold(Some(after), move |after| async move {
        let Some(after) = after else { return Ok(None) };
        let page = page(registry, after, size).await?;
        let next = page.next.clone().map(Some);
        Ok(Some((page, next)))
    })
}

#[cfg(test)]
mod tests {

    use futures::TryStreamExt;

    use super::*;
    use crate::node::fixtures::{any_value, config, nodes};

    #[tokio::test]
    async fn every_key_is_on_one_page_and_the_last_page_says_so() {
        let [node] = nodes(config(1), [any_value()]).await;
        for text in ["k1", "k2", "k3", "k4"] {
            node.client().update(&Key::new(text).unwrap()).await.unwrap();
        }
        let registry = &node.shared().ports.registry;
        for (after, size, expected) in
            [(None, 3, vec!["k1 k2 k3", "k4"]), (None, 2, vec!["k1 k2", "k3 k4", ""]), (Some("k2"), 9, vec!["k3 k4"])]
        {
            let after = after.map(|text| Key::new(text).unwrap());
            let pages: Vec<Page> = pages(registry, after, size).try_collect().await.unwrap();
            let shown = |page: &Page| page.keys.iter().map(Key::as_str).collect::<Vec<_>>().join(" ");
            assert_eq!(pages.iter().map(shown).collect::<Vec<_>>(), expected);
        }
    }
}

//! Serves a tag, which has a variant for each set of manifest types that clients accept.
//!
//! Each variant is validated separately. So in an outage, another variant may have the origin's last answer about the tag.

use std::time::Duration;

use headers::{Age, HeaderMapExt};
use http::{HeaderMap, Method, Response, header};

use crate::{
    key::Key,
    provider::HEADER,
    providers::mirror::{
        accept,
        exchange::{Exchange, Reply, is_failure},
        outage::driver::staleness,
        preset::Preset,
        rules::Lifetime,
    },
};

/// A held variant of a tag.
struct TagVariant {
    key: Key,
    digest: String,
    /// The time since the origin confirmed it.
    age: Duration,
}

/// Serves the manifest that the requested variant points to.
pub(super) async fn serve(preset: &dyn Preset, exchange: &Exchange<'_>, lifetime: Lifetime) -> Reply {
    serve_pointer(preset, exchange, &exchange.text(exchange.key, lifetime).await?).await
}

/// Like [`serve`], but if the variant is stale, checks in a more recently confirmed variant whether the tag has moved.
pub(super) async fn serve_held(preset: &dyn Preset, exchange: &Exchange<'_>) -> Reply {
    let pointer = exchange.text(exchange.key, exchange.policy.lifetime(exchange.key)).await?;
    let own = serve_pointer(preset, exchange, &pointer).await?;
    if staleness(pointer.headers()).is_none() || exchange.may_serve_older() {
        return Ok(own);
    }
    let Some(later) = Box::pin(moved_variant(exchange, pointer.body(), own.headers())).await else { return Ok(own) };
    let moved = Box::pin(serve(preset, &Exchange { key: &later, ..exchange.clone() }, Lifetime::Forever)).await?;
    Ok(if is_accepted(moved.headers(), &accepted_by_client(exchange)) { moved } else { own })
}

/// Reads the tag as clients with another `Accept` header have got it, and returns a manifest that this client accepts.
pub(super) async fn serve_other_variant(
    preset: &dyn Preset,
    exchange: &Exchange<'_>,
    lifetime: Lifetime,
) -> Option<Reply> {
    let accepted = accepted_by_client(exchange);
    for variant in held_variants(exchange).await {
        let reply = Box::pin(serve(preset, &Exchange { key: &variant.key, ..exchange.clone() }, lifetime)).await;
        match &reply {
            Ok(manifest) if !is_accepted(manifest.headers(), &accepted) => {}
            // The other variants may name an earlier image.
            Err(_) if is_failure(&reply) && !exchange.may_serve_older() => return None,
            Err(_) if is_failure(&reply) => {}
            _ => return Some(reply),
        }
    }
    None
}

async fn serve_pointer(preset: &dyn Preset, exchange: &Exchange<'_>, pointer: &Response<String>) -> Reply {
    let repository = preset.family(exchange.path);
    let path_of = |digest: &str| format!("{repository}/@manifests/{digest}");
    exchange.serve_target(preset, exchange.key, pointer, &path_of).await
}

/// Finds the most recently confirmed variant that accepts the type of `manifest`. Returns it if it is newer than the
/// requested variant, and names another `digest`.
async fn moved_variant(exchange: &Exchange<'_>, digest: &str, manifest: &HeaderMap) -> Option<Key> {
    let variants = held_variants(exchange).await;
    let own_age = variants.iter().find(|variant| variant.key == *exchange.key)?.age;
    let is_comparable = |variant: &TagVariant| is_accepted(manifest, &accepted_by_variant(exchange, &variant.key));
    let latest = variants.into_iter().find(is_comparable)?;
    (latest.age < own_age && latest.digest != digest).then_some(latest.key)
}

/// Returns the held variants of the requested tag, the most recently confirmed first.
async fn held_variants(exchange: &Exchange<'_>) -> Vec<TagVariant> {
    let Exchange { site, path, .. } = *exchange;
    let mut paths = vec![path.to_owned()];
    paths.extend(site.held_paths(&[path, HEADER].concat()).await);
    let mut variants = Vec::new();
    paths.retain(|path| site.holds(path));
    for path in paths {
        let Ok(key) = site.key(&path) else { continue };
        let Ok(stored) = exchange.route_stored(&key, Lifetime::Forever, &Method::GET, &[]).await else { continue };
        let Ok(pointer) = exchange.text_of(stored).await else { continue };
        let age = pointer.headers().typed_get::<Age>().map_or(Duration::ZERO, Into::into);
        variants.push(TagVariant { key, digest: pointer.into_body(), age });
    }
    variants.sort_by_key(|variant| variant.age);
    variants
}

fn accepted_by_client(exchange: &Exchange<'_>) -> String {
    let values = exchange.request.headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    Vec::from_iter(values).join(",")
}

fn accepted_by_variant(exchange: &Exchange<'_>, key: &Key) -> String {
    let header = exchange.site.resource(key).headers().find(|(name, _)| name == header::ACCEPT);
    header.map(|(_, value)| String::from_utf8_lossy(value.as_bytes()).into_owned()).unwrap_or_default()
}

/// An empty list accepts all types.
fn is_accepted(manifest: &HeaderMap, accepted: &str) -> bool {
    let media_type = manifest.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    accepted.is_empty() || media_type.is_none_or(|it| accept::allows(accepted, &[it, "application/*", "*/*"]))
}

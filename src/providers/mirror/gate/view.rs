//! Builds the response for an index from which releases are withdrawn.

use std::{collections::BTreeMap, sync::Arc};

use headers::{ContentLength, ETag, HeaderMapExt, IfNoneMatch};
use http::{HeaderValue, Method, Response, StatusCode, header};

use super::{
    listings::{Index, Listings},
    policy::Policy,
};
use crate::{
    key::Key,
    provider::{MountError, empty, expiry::Lifetime, header_names::DOCUMENT},
    providers::mirror::{
        exchange::{Exchange, Reply},
        gzip::RenderedFor,
        name::Name,
        preset::file_name,
        releases::{IndexFormat, Refusal, Refused, Release},
        resource::with_header,
    },
    route_error::RouteError,
};

/// One request for an index, or for a file that is computed from it.
pub(super) struct Viewer<'a> {
    pub(super) exchange: &'a Exchange<'a>,
    pub(super) listings: &'a Listings,
    pub(super) policy: &'a Policy<'a>,
    pub(super) format: &'static dyn IndexFormat,
}

/// An index, and the verdicts on its releases.
pub(super) struct View<'a> {
    index: Index<'a>,
    pub(super) releases: Arc<[Release]>,
    pub(super) refused: Refused,
}

impl<'a> Viewer<'a> {
    /// Reads the index within `lifetime`, or else within its own.
    pub(super) async fn open(&self, lifetime: Option<Lifetime>) -> Result<View<'a>, MountError> {
        let Self { exchange, listings, policy, format } = *self;
        let name = policy.name;
        let dated = dated_index(name, format)?;
        let key = match format.source_of(name.package, name.file) {
            Some(index) => Key::new(format!("{}/{index}", name.owner).trim_end_matches('/'))?,
            // Other variants have no times, and all clients accept the default form.
            None if policy.min_age.is_some() && format.dated_variant().is_none() => dated.clone(),
            None => exchange.key.clone(),
        };
        let open = |key: &Key| {
            let lifetime = lifetime.unwrap_or_else(|| exchange.policy.lifetime(key));
            Index::open(exchange, key.clone(), name.package, format, lifetime)
        };
        let mut index = open(&key).await?;
        let mut releases = listings.releases(&mut index).await?;
        if policy.min_age.is_some() && key != dated && releases.iter().any(|release| release.published.is_none()) {
            releases = with_times(&releases, &listings.releases(&mut open(&dated).await?).await?);
        }
        let now = exchange.site.now();
        let refused = Refused::from_iter(
            releases.iter().filter_map(|it| policy.judge(it, now).map(|refusal| (it.file.clone(), refusal))),
        );
        if !releases.is_empty() && releases.iter().all(|it| refused.get(&it.file) == Some(&Refusal::Undated)) {
            return Err(refuse(exchange, policy, Refusal::Undated));
        }
        if let Some(version) = name.version() {
            let own = releases.iter().filter(|release| release.version == version);
            let refusals: Option<Vec<_>> = own.map(|release| refused.get(&release.file)).collect();
            if let Some(refusal) = refusals.and_then(|mut all| all.pop()) {
                return Err(refuse(exchange, policy, refusal.clone()));
            }
        }
        Ok(View { index, releases, refused })
    }

    pub(super) async fn render(&self, view: View<'_>) -> Reply {
        let Self { exchange, format, .. } = *self;
        let name = self.policy.name;
        let View { mut index, refused, .. } = view;
        index.retag(&refused);
        let condition = exchange.request.headers.typed_get::<IfNoneMatch>().zip(index.head.headers.typed_get::<ETag>());
        let mut head = index.head.clone();
        for name in [DOCUMENT, header::ACCEPT_RANGES, header::CONTENT_LENGTH, header::LAST_MODIFIED] {
            head.headers.remove(name);
        }
        head.headers.append(header::VARY, HeaderValue::from_static("x-forwarded-host, x-forwarded-proto"));
        head.extensions.insert(RenderedFor(exchange.mirror_url()?));
        if condition.is_some_and(|(held, tag)| !held.precondition_passes(&tag)) {
            head.status = StatusCode::NOT_MODIFIED;
            return Ok(Response::from_parts(head, empty()));
        }
        let derived = format.source_of(name.package, name.file).map(|_| name.file);
        let content =
            self.listings.filtered(&mut index, refused, derived).await?.ok_or_else(|| exchange.not_found())?;
        head.headers.typed_insert(ContentLength(content.len() as u64));
        Ok(Response::from_parts(
            head,
            if exchange.request.method == Method::GET { content.into_body() } else { empty() },
        ))
    }
}

/// Adds the publication times that another variant states.
fn with_times(releases: &[Release], dated: &[Release]) -> Arc<[Release]> {
    let times = BTreeMap::from_iter(dated.iter().map(|other| (file_name(&other.file), other.published)));
    let time_of = |release: &Release| release.published.or_else(|| *times.get(file_name(&release.file))?);
    releases.iter().map(|release| Release { published: time_of(release), ..release.clone() }).collect()
}

pub(super) fn dated_index(name: Name<'_>, format: &dyn IndexFormat) -> Result<Key, MountError> {
    Ok(Key::new(
        format
            .dated_variant()
            .map_or_else(|| name.owner.to_owned(), |variant| with_header(name.owner, &header::ACCEPT, variant)),
    )?)
}

pub(super) fn refuse(exchange: &Exchange<'_>, policy: &Policy<'_>, refusal: Refusal) -> MountError {
    RouteError::Denied { key: exchange.key.clone(), reason: policy.explain(refusal) }.into()
}

//! Reads S3 and WebDAV through `object_store`.
//!
//! Its errors drop the response headers and quote the body, which may contain role names or a session token. So responses are
//! classified in the HTTP client, before it sees them, and its own messages never reach a client.

use std::{ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::{StatusCode, header};
use http_body_util::{BodyExt, Limited};
use object_store::{
    Attribute, Certificate, ClientConfigKey, ClientOptions, CredentialProvider, GetOptions, GetRange, GetResult,
    ObjectMeta, ObjectStore, ObjectStoreScheme, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
        ReqwestConnector,
    },
    http::HttpBuilder,
    path::Path,
};
use url::{Position, Url};

use super::s3;
use crate::{
    key::Key,
    provider::{FileVersion, UpdateError},
    providers::{
        credentials::scrub,
        escape::unescape,
        files::{
            content::{Content, Metadata, Representation},
            manifest::OBJECTS_MAX,
        },
        origin::{
            client::{OriginHttp, read_body},
            connections::{CONNECT_TIMEOUT, READ_TIMEOUT, client_builder},
            error::{OriginError, causes, host, may_pass, transport_error},
            hedge,
            pool::USER_AGENT,
            proxy::Proxy,
            tls::{OriginCa, SYSTEM_CAS, install_crypto_provider},
            wrong_content::is_complete,
        },
        parts::ByteStream,
    },
};

/// The node retries with its own backoff, so the store gives up early.
const RETRIES: usize = 2;
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The size limit of an error document or of one page of a listing.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// A prefix in an object store.
#[derive(Clone)]
pub(in crate::providers::files) struct Store {
    store: Arc<dyn ObjectStore>,
    pub(in crate::providers::files) url: Url,
    prefix: Path,
    /// How many leading components of a key are not part of its path.
    pub(super) skipped: usize,
    /// Whether requests carry an AWS signature.
    pub(super) is_signed: bool,
}

impl Store {
    /// Opens a bucket, configured by the `AWS_*` variables.
    pub(super) fn s3(url: Url, ca: &OriginCa) -> object_store::Result<Self> {
        install_crypto_provider();
        let options = s3_options(ca)?;
        let (_, prefix) = ObjectStoreScheme::parse(&url)?;
        let client = ClassifyingClient(s3_client(ca, &options)?);
        let builder =
            AmazonS3Builder::from_env().with_url(url.as_str()).with_retry(retries()).with_client_options(options);
        let is_signed = !is_on(builder.get_config_value(&AmazonS3ConfigKey::SkipSignature));
        // Credentials keep a client of their own: a 404 from their endpoint says nothing about an object.
        let credentials = Credentials(builder.clone().build()?.credentials().clone());
        let store = builder.with_credentials(Arc::new(credentials)).with_http_connector(client).build()?;
        Ok(Self { store: Arc::new(store), url, prefix, skipped: 0, is_signed })
    }

    pub(super) fn webdav(http: OriginHttp) -> object_store::Result<Self> {
        let url = http.origin.clone();
        let client = HttpClient::new(http);
        let builder = HttpBuilder::new().with_url(&url[..Position::BeforePath]).with_retry(retries());
        let store = builder.with_http_connector(ClassifyingClient(client)).build()?;
        Ok(Self { store: Arc::new(store), prefix: Path::from_url_path(url.path())?, url, skipped: 0, is_signed: false })
    }

    /// Opens a store whose `object_store` feature the embedding program has enabled.
    pub(super) fn other(url: Url) -> Result<Self, String> {
        install_crypto_provider();
        let (store, prefix) = object_store::parse_url(&url)
            .map_err(|error| format!("{error}; use a directory, or an http, https or s3 URL"))?;
        Ok(Self { store: store.into(), url, prefix, skipped: 0, is_signed: true })
    }

    pub(super) async fn head(&self, path: &Key) -> Result<(Metadata, Representation), UpdateError> {
        self.get(path, GetOptions::new().with_head(true))
            .await
            .map(|content| (content.metadata, content.representation))
    }

    pub(super) async fn read(&self, path: &Key) -> Result<Content, UpdateError> {
        self.get(path, GetOptions::new()).await
    }

    pub(super) async fn read_if_changed(&self, path: &Key, etag: &str) -> Result<Option<Content>, UpdateError> {
        match self.store.get_opts(&self.location(path)?, GetOptions::new().with_if_none_match(Some(etag))).await {
            Err(object_store::Error::NotModified { .. }) => Ok(None),
            result => self.content_of(result).map(Some),
        }
    }

    /// Reads the rest of an object, if it still has this `ETag`.
    pub(super) async fn read_from(&self, path: &Key, offset: u64, etag: &str) -> Result<Content, UpdateError> {
        self.get(path, GetOptions::new().with_range(Some(GetRange::Offset(offset))).with_if_match(Some(etag))).await
    }

    /// Reads a range of one version. Fails with [`UpdateError::NotFound`] if the object has another one.
    pub(super) async fn read_range(
        &self,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream<'static>, UpdateError> {
        let options = GetOptions::new().with_range(Some(range)).with_if_match(Some(&version.etag));
        let Content { metadata, bytes, .. } = self.get(&version.file, options).await?;
        let is_same = metadata.validator == version.etag && metadata.size == Some(version.size);
        is_same.then_some(bytes).ok_or(UpdateError::NotFound)
    }

    /// Lists the objects below `prefix`, and stops once they exceed [`OBJECTS_MAX`].
    pub(super) async fn list(&self, prefix: &Key) -> Result<Vec<(String, Metadata)>, UpdateError> {
        let location = self.location(prefix)?;
        let start = location.as_ref().len() + 1;
        let entry =
            |meta: ObjectMeta| (meta.location.as_ref().get(start..).unwrap_or_default().to_owned(), metadata_of(&meta));
        let listed = self.store.list(Some(&location)).take(OBJECTS_MAX + 1).map_ok(entry);
        listed.try_collect().await.map_err(|error| update_error(&self.url, &error))
    }

    pub(super) async fn get(&self, path: &Key, options: GetOptions) -> Result<Content, UpdateError> {
        let location = self.location(path)?;
        let first = self.store.get_opts(&location, options.clone());
        let second = async { self.store.get_opts(&location, options).await.ok() };
        self.content_of(hedge::request(first, second).await)
    }

    fn content_of(&self, result: object_store::Result<GetResult>) -> Result<Content, UpdateError> {
        let url = self.url.clone();
        let object = result.map_err(|error| update_error(&url, &error))?;
        let metadata = metadata_of(&object.meta);
        let representation = representation_of(&object);
        let bytes = object.into_stream().map_err(move |error| update_error(&url, &error)).boxed();
        Ok(Content { metadata, representation, bytes })
    }

    fn location(&self, path: &Key) -> Result<Path, UpdateError> {
        let path = path.as_str().splitn(self.skipped + 1, '/').last().unwrap_or_default();
        let path = String::from_utf8(unescape(path)).map_err(|_| UpdateError::NotFound)?;
        Path::parse(format!("{}/{path}", self.prefix)).map_err(|_| UpdateError::NotFound)
    }
}

/// Turns each unusable response into an [`OriginError`], which [`update_error`] recovers, and filters S3 listings.
#[derive(Debug, Clone)]
struct ClassifyingClient(HttpClient);

impl HttpConnector for ClassifyingClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for ClassifyingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url =
            Url::parse(&request.uri().to_string()).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let is_listing = url.query_pairs().any(|(name, _)| name == "list-type");
        let has_range = request.headers().contains_key(header::RANGE);
        let response = self.0.execute(request).await.map_err(|error| {
            let classified = causes(&error).find_map(|cause| cause.downcast_ref::<OriginError>()).cloned();
            HttpError::new(
                error.kind(),
                classified.unwrap_or_else(|| OriginError::Unavailable(transport_error(&url, &error))),
            )
        })?;
        let (head, body) = response.into_parts();
        let is_usable = match head.status {
            StatusCode::PARTIAL_CONTENT => has_range,
            // Every range is requested of one version, and this one is not served.
            StatusCode::OK | StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE if has_range => {
                return Err(HttpError::new(HttpErrorKind::Unknown, OriginError::NotFound));
            }
            StatusCode::NOT_MODIFIED | StatusCode::MULTI_STATUS => true,
            status => is_complete(status, &head.headers),
        };
        if is_usable && !is_listing {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let document = read_document(body).await.unwrap_or_default();
        let error = match is_usable.then(|| s3::filter_listing(&document)) {
            Some(Some(listing)) => return Ok(HttpResponse::from_parts(head, listing.into())),
            Some(None) => OriginError::Unavailable(format!("{} returned an invalid listing", host(&url))),
            None => OriginError::from_s3_response(
                &url,
                head.status,
                &head.headers,
                &s3::error_code(&document).unwrap_or_default(),
            ),
        };
        // The store retries errors of the kind `Request`.
        let is_transient = may_pass(head.status) && matches!(error, OriginError::Unavailable(_));
        Err(HttpError::new(if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, error))
    }
}

#[async_trait]
impl HttpService for OriginHttp {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        /// A million objects with ordinary names.
        const LISTING_BYTES_MAX: usize = 1 << 30;
        let failed =
            |error: UpdateError| HttpError::new(HttpErrorKind::Unknown, OriginError::Unavailable(error.to_string()));
        let url =
            Url::parse(&request.uri().to_string()).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let request = request.map(|body| body.as_bytes().cloned().unwrap_or_default());
        let (head, body) = self.send(&url, request).await.map_err(failed)?.1.into_parts();
        Ok(HttpResponse::from_parts(head, read_body(&url, body, LISTING_BYTES_MAX).await.map_err(failed)?.into()))
    }
}

async fn read_document(body: HttpResponseBody) -> Option<Bytes> {
    Some(Limited::new(body, DOCUMENT_BYTES_MAX).collect().await.ok()?.to_bytes())
}

/// Reports a failure to obtain AWS credentials as a credentials problem.
#[derive(Debug)]
struct Credentials(AwsCredentialProvider);

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.0.get_credential().await.map_err(|error| {
            tracing::warn!(error = without_body(&error), "cannot obtain AWS credentials");
            let reason =
                "cannot obtain AWS credentials; see the node's log, or set AWS_SKIP_SIGNATURE=true for a public bucket";
            object_store::Error::Generic { store: "S3", source: OriginError::Denied(reason.to_owned()).into() }
        })
    }
}

fn update_error(url: &Url, error: &object_store::Error) -> UpdateError {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    if let Some(classified) = causes(error).find_map(|cause| cause.downcast_ref::<OriginError>()) {
        return classified.clone().into();
    }
    if let Some(transport) = causes(error).find_map(|cause| cause.downcast_ref::<reqwest::Error>()) {
        return UpdateError::Unavailable(transport_error(url, transport));
    }
    match error {
        NotFound { .. } => UpdateError::NotFound,
        PermissionDenied { .. } | Unauthenticated { .. } => UpdateError::Denied(format!("{} denied access", host(url))),
        _ => {
            tracing::warn!(error = without_body(error), "invalid response from the origin");
            UpdateError::Unavailable(format!("{} returned an invalid response; see the node's log", host(url)))
        }
    }
}

/// Formats an error for the log, up to any XML or JSON that it quotes.
fn without_body(error: &object_store::Error) -> String {
    scrub(error.to_string().split(['<', '{']).next().unwrap_or_default())
}

fn retries() -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() }
}

/// Explicit options replace those from variables such as `AWS_ALLOW_HTTP`, so the variables are applied again.
fn s3_options(ca: &OriginCa) -> object_store::Result<ClientOptions> {
    let mut options = ClientOptions::new()
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_read_timeout(READ_TIMEOUT)
        .with_user_agent(USER_AGENT)
        .with_no_system_certificates(SYSTEM_CAS.is_empty());
    for certificate in ca.certificates() {
        options = options.with_root_certificate(Certificate::from_der(certificate)?);
    }
    Ok(client_variables().fold(options, |options, (key, value)| options.with_config(key, value)))
}

fn client_variables() -> impl Iterator<Item = (ClientConfigKey, String)> {
    std::env::vars_os().filter(|(_, value)| !value.is_empty()).filter_map(|(name, value)| {
        let key = name.to_str()?.strip_prefix("AWS_")?.to_ascii_lowercase().parse().ok()?;
        Some((key, value.to_string_lossy().into_owned()))
    })
}

/// Returns a client with the proxies and the trust of all other origins, unless variables such as `AWS_PROXY_URL` configure one.
fn s3_client(ca: &OriginCa, options: &ClientOptions) -> object_store::Result<HttpClient> {
    if client_variables().any(|(key, _)| key != ClientConfigKey::AllowHttp) {
        return ReqwestConnector::default().connect(options);
    }
    let client = client_builder(ca.client_config())
        .proxy(reqwest::Proxy::custom(|url| Proxy::of(url)?.url().ok()))
        .https_only(!is_on(options.get_config_value(&ClientConfigKey::AllowHttp)))
        .user_agent(USER_AGENT)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .build();
    let client = client.map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
    Ok(HttpClient::new(ValidProxy(HttpClient::new(client))))
}

/// Fails a request whose proxy variable is invalid, with which reqwest would connect directly, and one that the proxy refuses.
#[derive(Debug)]
struct ValidProxy(HttpClient);

#[async_trait]
impl HttpService for ValidProxy {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let failure = |reason: &str| HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(reason));
        let url = Url::parse(&request.uri().to_string()).ok();
        if let Some(Err(reason)) = url.as_ref().and_then(Proxy::of).map(|proxy| proxy.url()) {
            return Err(failure(reason));
        }
        let response = self.0.execute(request).await?;
        if url.is_some_and(|url| Proxy::has_refused(&url, response.status(), response.headers())) {
            return Err(failure("the proxy refuses the request"));
        }
        Ok(response)
    }
}

fn is_on(setting: Option<String>) -> bool {
    setting.is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str()))
}

fn metadata_of(meta: &ObjectMeta) -> Metadata {
    let modified = u64::try_from(meta.last_modified.timestamp()).unwrap_or(0);
    let validator = match &meta.e_tag {
        Some(etag) => etag.clone(),
        None if modified > 0 => meta.last_modified.to_rfc3339(),
        None => String::new(),
    };
    Metadata { size: Some(meta.size), modified, validator }
}

fn representation_of(object: &GetResult) -> Representation {
    let value = |attribute| object.attributes.get(&attribute).map(|value| value.as_ref().to_owned());
    let kept = [
        (header::CONTENT_ENCODING, Attribute::ContentEncoding),
        (header::CONTENT_LANGUAGE, Attribute::ContentLanguage),
        (header::CONTENT_DISPOSITION, Attribute::ContentDisposition),
        (header::CACHE_CONTROL, Attribute::CacheControl),
    ];
    let headers =
        kept.into_iter().filter_map(|(name, attribute)| Some((name.as_str().to_owned(), value(attribute)?))).collect();
    Representation {
        content_type: value(Attribute::ContentType),
        is_exact: false,
        digest: None,
        supplier: None,
        filter: None,
        accepts_ranges: true,
        headers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_has_a_read_timeout_but_no_total_timeout() {
        let options = s3_options(&OriginCa::default()).unwrap();
        assert!(options.get_config_value(&ClientConfigKey::Timeout).is_none_or(|timeout| timeout.is_empty()));
        assert!(options.get_config_value(&ClientConfigKey::ReadTimeout).is_some());
    }
}

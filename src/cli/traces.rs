//! Exports request traces by OTLP over HTTP.
//!
//! Spans are batched and sent from a separate thread. If the collector falls behind, spans are dropped; requests never
//! wait for it.

use datad_gossip::{TRACES, key::NodeName};
use opentelemetry::{KeyValue, trace::TracerProvider};
use opentelemetry_otlp::{OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::{Resource, trace::SdkTracerProvider};
use tracing::{Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};
use url::Url;

/// The OpenTelemetry service name.
const SERVICE: &str = "datad-gossip";

/// The span exporter. Dropping it flushes the remaining spans.
pub(super) struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts exporting the spans of `node` to `collector`. Must be called outside a tokio runtime.
    ///
    /// # Errors
    /// The URL is not an HTTP URL.
    pub(super) fn begin(collector: &Url, node: &NodeName) -> anyhow::Result<Self> {
        let endpoint = format!("{}/v1/traces", collector.as_str().trim_end_matches('/'));
        let mut exporter = SpanExporter::builder().with_http().with_endpoint(endpoint);
        if collector.scheme() == "http" {
            // The library's own client cannot be built on a system without certificate authorities.
            let client = reqwest::blocking::Client::builder().tls_certs_only([]);
            exporter = exporter.with_http_client(client.timeout(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT).build()?);
        }
        let exporter = exporter.build()?;
        let instance = KeyValue::new("service.instance.id", node.to_string());
        let resource = Resource::builder().with_service_name(SERVICE).with_attribute(instance).build();
        Ok(Self(SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build()))
    }

    /// Returns a layer that exports only request spans.
    pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let spans = Targets::new().with_target(TRACES, LevelFilter::TRACE);
        tracing_opentelemetry::layer().with_tracer(self.0.tracer(SERVICE)).with_filter(spans)
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        let _ = self.0.shutdown();
    }
}

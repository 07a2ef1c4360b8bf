//! Distributed tracing from the client through the nodes to the origin, propagated in W3C Trace Context headers.
//!
//! ```text
//!   client   gateway > route > exchange ~~~~~> serve > provider            a node has the key
//!                            > call ~~~~~~~~~> answer > update > fetch ~~> origin      a node has to fetch it
//! ```
//!
//! All these spans have the target [`TRACES`] and the level `trace`. While no program subscribes to that, `tracing`
//! compares two numbers for each span and does nothing else, and the functions here return at once. Without the feature
//! `traces` they are empty.

use http::{HeaderMap, HeaderName};
use tracing::{Instrument, Span};

/// The target of the spans that make up traces. A program that embeds a node sends them on with `tracing-opentelemetry`, if
/// it builds this crate with the feature `traces`.
pub const TRACES: &str = "datad_gossip::traces";

/// The headers that carry the trace context.
pub(crate) const FIELDS: [HeaderName; 2] =
    [HeaderName::from_static("traceparent"), HeaderName::from_static("tracestate")];

/// A span with the target [`TRACES`].
macro_rules! span {
    ($($span:tt)+) => {
        tracing::trace_span!(target: $crate::util::trace::TRACES, $($span)+)
    };
}
pub(crate) use span;

/// As [`span`], but only within a traced request, so that background work starts no traces.
macro_rules! span_within {
    ($($span:tt)+) => {
        if $crate::util::trace::is_within() { $crate::util::trace::span!($($span)+) } else { tracing::Span::none() }
    };
}
pub(crate) use span_within;

/// Runs `work` in `span`, and marks the span as failed if `work` fails. The span must have the field `otel.status_code`.
pub(crate) async fn with_status<T, E>(span: Span, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let result = work.instrument(span.clone()).await;
    set_status(&span, &result);
    result
}

/// Marks `span` as failed if `result` is an error.
pub(crate) fn set_status<T, E>(span: &Span, result: &Result<T, E>) {
    if result.is_err() {
        span.record("otel.status_code", "error");
    }
}

/// Whether this task works for a request that is traced.
pub(crate) fn is_within() -> bool {
    cfg!(feature = "traces") && Span::current().metadata().is_some_and(|span| span.target() == TRACES)
}

/// Returns the span of the traced request that this task works for, so that a task which it spawns can continue that.
pub(crate) fn current() -> Span {
    if is_within() { Span::current() } else { Span::none() }
}

/// Makes `span` a child of the trace context in these headers, if there is one.
pub(crate) fn continue_from(span: &Span, fields: &HeaderMap) {
    #[cfg(feature = "traces")]
    if !span.is_disabled() {
        let named = |name: &HeaderName| Some((name.to_string(), fields.get(name)?.to_str().ok()?.to_owned()));
        otlp::set_parent(span, &FIELDS.iter().filter_map(named).collect());
    }
    #[cfg(not(feature = "traces"))]
    let _ = (span, fields);
}

/// Injects the context of `span` into the headers of an outgoing request.
pub(crate) fn pass_on(span: &Span, fields: &mut HeaderMap) {
    #[cfg(feature = "traces")]
    if !span.is_disabled() {
        let named = otlp::names(span);
        for name in FIELDS {
            if let Some(Ok(value)) = named.get(name.as_str()).map(|value| value.parse()) {
                fields.insert(name, value);
            }
        }
    }
    #[cfg(not(feature = "traces"))]
    let _ = (span, fields);
}

#[cfg(feature = "traces")]
mod otlp {
    use std::collections::HashMap;

    use opentelemetry::propagation::TextMapPropagator;
    use opentelemetry_sdk::propagation::TraceContextPropagator;
    use tracing::Span;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    pub(super) fn set_parent(span: &Span, fields: &HashMap<String, String>) {
        if !fields.is_empty() {
            // Fails only if nothing records the span.
            let _ = span.set_parent(TraceContextPropagator::new().extract(fields));
        }
    }

    pub(super) fn names(span: &Span) -> HashMap<String, String> {
        let mut fields = HashMap::new();
        TraceContextPropagator::new().inject_context(&span.context(), &mut fields);
        fields
    }
}

#[cfg(test)]
mod tests {
    use tracing::level_filters::LevelFilter;

    use super::*;

    /// The macro does not look at the fields, an empty map of header fields has no memory, and a span that is off is two
    /// empty pointers.
    #[test]
    fn a_request_that_is_not_traced_allocates_nothing_for_it() {
        let logs = tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG).with_writer(std::io::sink).finish();
        tracing::subscriber::with_default(logs, || {
            let span = span!("request", key = %unreachable_key());
            let mut fields = HeaderMap::new();
            continue_from(&span, &fields);
            pass_on(&span, &mut fields);
            assert!(span.is_disabled() && !is_within());
            assert_eq!(fields.capacity(), 0);
        });
    }

    fn unreachable_key() -> String {
        panic!("nobody wants to know the key")
    }
}

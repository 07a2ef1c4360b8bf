//! Encodes the samples of a gauge or a counter.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// A metric's samples, each with the values of its labels.
pub(super) struct Values {
    pub(super) labels: Vec<&'static str>,
    pub(super) values: Vec<(Vec<String>, f64)>,
}

pub(super) fn write(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: MetricType,
    read: &Values,
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
    for (labels, value) in &read.values {
        let number: &dyn EncodeMetric = match kind {
            MetricType::Counter => &ConstCounter::new(*value as u64),
            // Write integers without a decimal point.
            _ if value.fract() == 0.0 => &ConstGauge::new(*value as i64),
            _ => &ConstGauge::new(*value),
        };
        if labels.is_empty() {
            return number.encode(metric);
        }
        let labels: Vec<_> = read.labels.iter().copied().zip(labels.iter().map(String::as_str)).collect();
        number.encode(metric.encode_family(&labels)?)?;
    }
    Ok(())
}

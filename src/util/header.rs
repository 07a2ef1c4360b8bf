//! Header values made of text that users or origins have chosen.

use http::{HeaderValue, header::InvalidHeaderValue};

/// Accepts any text without control characters. Since `http` 1.6, its own conversions from text accept only ASCII.
pub(crate) fn header_value(text: &str) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::from_bytes(text.as_bytes())
}

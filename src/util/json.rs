//! Spells a JSON value in the same way with any Cargo features of `serde_json`. Pure.
//!
//! `preserve_order` keeps fields in the order of their insertion, and `arbitrary_precision` keeps the spelling of numbers. Any crate
//! in a program can enable them, and a rewritten index would then get other bytes under the same `ETag`.

use serde_json::{Number, Value};

/// Returns compact JSON with sorted fields.
pub(crate) fn canonical(mut value: Value) -> String {
    normalize(&mut value);
    value.to_string()
}

fn normalize(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(normalize);
        }
        Value::Number(number) if !is_integer(number) => {
            if let Some(float) = number.as_f64() {
                *value = float.into();
            }
        }
        _ => {}
    }
}

/// Returns whether `serde_json` parses it as an integer by default, which excludes `-0`.
fn is_integer(number: &Number) -> bool {
    number.is_u64() || number.as_i64().is_some_and(i64::is_negative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_same_bytes_with_any_cargo_features() {
        let value =
            serde_json::from_str(r#"{"b": [{"y": 1.50, "x": 1e2}, -7, 0], "a": 18446744073709551616}"#).unwrap();
        assert_eq!(canonical(value), r#"{"a":1.8446744073709552e+19,"b":[{"x":100.0,"y":1.5},-7,0]}"#);
    }
}

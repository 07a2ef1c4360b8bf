//! Reads the id of a durable actor as an operator types it.

use serde::de::IgnoredAny;

/// Returns the ids that `text` may stand for, each as the JSON that names an actor. Text that is JSON stands for that value first.
/// Unless it is quoted, it also stands for a string.
pub(super) fn candidates(text: &str) -> Vec<String> {
    let as_string = serde_json::Value::from(text).to_string();
    match compact(text) {
        Some(json) if json.starts_with('"') => vec![json],
        Some(json) => vec![json, as_string],
        None => vec![as_string],
    }
}

/// Spells JSON as `serde_json` does. It keeps the order of fields, which is part of an id.
fn compact(text: &str) -> Option<String> {
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let mut json = String::new();
    let mut rest = text;
    while let Some(start) = rest.find('"') {
        json.extend(rest[..start].split_ascii_whitespace());
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        json += &serde_json::Value::from(strings.next()?.ok()?).to_string();
        rest = &rest[start + strings.byte_offset()..];
    }
    json.extend(rest.split_ascii_whitespace());
    Some(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_json_or_a_string() {
        assert_eq!(candidates("7"), ["7", "\"7\""]);
        assert_eq!(candidates("a/b \"c\""), [r#""a/b \"c\"""#]);
        assert_eq!(candidates(""), ["\"\""]);
        assert_eq!(candidates(r#""\u0041 \u009b""#), ["\"A \u{9b}\""]);
        assert_eq!(candidates(r#"{ "z": [1, 2], "a": "x y" }"#)[0], r#"{"z":[1,2],"a":"x y"}"#);
    }
}

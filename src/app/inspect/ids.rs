//! Reads the id of an actor as an operator types it.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::Value;

/// Returns the ids that `text` may stand for, each as the JSON that names an actor. Text that is JSON stands for that value first.
/// Unless it is quoted, it also stands for a string.
pub(super) fn candidates(text: &str) -> Vec<String> {
    let as_string = Value::from(text).to_string();
    match compact(text) {
        Some(json) if json.starts_with('"') => vec![json],
        Some(json) => vec![json, as_string],
        None => vec![as_string],
    }
}

/// Returns the keys that `text` may stand for: itself, and the one whose control characters it shows as `\u001b`.
pub(super) fn key_candidates(text: &str) -> Vec<String> {
    let mut parts = text.split("\\u");
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part.get(..4).and_then(|digits| u32::from_str_radix(digits, 16).ok());
        match code.and_then(char::from_u32) {
            Some(character) => decoded += &format!("{character}{}", &part[4..]),
            None => decoded += &format!("\\u{part}"),
        }
    }
    let mut keys = vec![text.to_owned(), decoded];
    keys.dedup();
    keys
}

/// Spells `id` with its fields in the order of the id `model`. Returns `None` if that lacks one of them.
pub(super) fn ordered_like(id: &Value, model: &str) -> Option<String> {
    match id {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| ordered_like(item, model)).collect::<Option<_>>()?;
            Some(format!("[{}]", items.join(",")))
        }
        Value::Object(fields) => {
            let mut placed = BTreeMap::new();
            for (name, value) in fields {
                let label = format!("{}:", Value::from(name.as_str()));
                let place = model.find(&label)?;
                placed.insert(place, label + &ordered_like(value, &model[place..])?);
            }
            Some(format!("{{{}}}", Vec::from_iter(placed.into_values()).join(",")))
        }
        scalar => Some(scalar.to_string()),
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
        json += &Value::from(strings.next()?.ok()?).to_string();
        rest = &rest[start + strings.byte_offset()..];
    }
    json.extend(rest.split_ascii_whitespace());
    Some(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_take_the_order_of_a_stored_id() {
        let id = serde_json::json!({ "order": [7, { "a": 1, "b": 2 }], "tenant": "acme" });
        let model = r#"{"tenant":"x","order":[1,{"b":0,"a":0}]}"#;
        assert_eq!(ordered_like(&id, model).unwrap(), r#"{"tenant":"acme","order":[7,{"b":2,"a":1}]}"#);
        assert_eq!(ordered_like(&id, r#"{"tenant":"x"}"#), None);
    }

    #[test]
    fn a_key_can_be_typed_as_it_is_shown() {
        assert_eq!(key_candidates(r"\u202eabc\user"), [r"\u202eabc\user", "\u{202e}abc\\user"]);
        assert_eq!(key_candidates("a/b"), ["a/b"]);
    }

    #[test]
    fn an_id_is_json_or_a_string() {
        assert_eq!(candidates("7"), ["7", "\"7\""]);
        assert_eq!(candidates("a/b \"c\""), [r#""a/b \"c\"""#]);
        assert_eq!(candidates(""), ["\"\""]);
        assert_eq!(candidates(r#""\u0041 \u009b""#), ["\"A \u{9b}\""]);
        assert_eq!(candidates(r#"{ "z": [1, 2], "a": "x y" }"#)[0], r#"{"z":[1,2],"a":"x y"}"#);
    }
}

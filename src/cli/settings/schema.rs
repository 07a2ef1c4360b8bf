//! The config file's JSON schema, for completion and validation in editors.

use clap::{Arg, Command, builder::ValueParser, value_parser};
use serde_json::{Map, Value, json};

use super::{names, values};

/// Returns the schema of a file that sets these options.
pub(super) fn of(options: &Command) -> Value {
    let property = |option: &Arg| {
        let mut property = kind(option);
        let help = option.get_long_help().or(option.get_help()).map(ToString::to_string);
        property["description"] = help.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ").into();
        property
    };
    // Editors suggest only `properties`; `patternProperties` accepts the other spellings.
    let mut properties = Map::new();
    let mut patterns = Map::new();
    for option in options.get_arguments() {
        let standard = option.get_id().to_string();
        for name in names::file_names(option) {
            let reference = json!({ "$ref": format!("#/properties/{standard}") });
            patterns.insert(format!("^{}$", name.replace('_', "[-_]")), reference);
        }
        properties.insert(standard, property(option));
    }
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "datad-gossip node settings",
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
        "patternProperties": patterns,
    })
}

/// Returns the schema of an option's value.
pub(super) fn kind(option: &Arg) -> Value {
    let table = |values: Value| json!({ "type": ["object", "array", "string"], "items": { "type": "string" }, "additionalProperties": values });
    let is_one_of =
        |parsers: &[ValueParser]| parsers.iter().any(|parser| parser.type_id() == option.get_value_parser().type_id());
    match option.get_id().as_str() {
        "prefix_replicas" => table(json!({ "type": "integer" })),
        "mirror" => json!({
            "type": ["object", "array", "string"],
            "items": { "type": "string" },
            "additionalProperties": {
                "type": "object",
                "additionalProperties": false,
                "required": ["url"],
                "properties": { "kind": { "type": "string" }, "url": { "type": "string" }, "max_age": { "type": "string" },
                    "deleted": { "enum": ["keep"] }, "min_age": { "type": "string" },
                    "exempt": { "type": "array", "items": { "type": "string" } } },
            },
        }),
        _ if values::is_size(option) => json!({ "type": ["string", "integer"] }),
        _ if values::is_share(option) => json!({ "type": ["number", "string"] }),
        "refresh" => table(json!({
            "type": ["object", "string"],
            "additionalProperties": false,
            "properties": {
                "interval": { "type": "string" },
                "min": { "type": "string" },
                "max": { "type": "string" },
                "jitter": { "type": "number" },
            },
        })),
        "origin_limits" => table(json!({
            "type": ["object", "string", "integer"],
            "additionalProperties": false,
            "properties": { "concurrency": { "type": "integer" }, "per_second": { "type": "number" } },
        })),
        _ if option.get_value_delimiter().is_some() => {
            json!({ "type": ["array", "string"], "items": { "type": "string" } })
        }
        _ if is_one_of(&[ValueParser::bool()]) => json!({ "type": "boolean" }),
        _ if is_one_of(&[value_parser!(f64).into()]) => json!({ "type": "number" }),
        _ if is_one_of(&[
            value_parser!(u16).into(),
            value_parser!(u32).into(),
            value_parser!(u64).into(),
            value_parser!(usize).into(),
        ]) =>
        {
            json!({ "type": "integer", "minimum": 0 })
        }
        _ => json!({ "type": "string" }),
    }
}

/// Returns the types that `schema` allows.
#[cfg(test)]
pub(super) fn types(schema: &Value) -> Vec<&str> {
    let kind = &schema["type"];
    kind.as_array().map_or(std::slice::from_ref(kind), Vec::as_slice).iter().filter_map(Value::as_str).collect()
}

//! Generates the OpenAPI 3.1 document from the request and response types.
//!
//! A test checks that it covers every route.

use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use super::{
    actors::{ActorParams, IdsParams, MessagesParams},
    changes::{DrainParams, LogParams, PinParams, UpdateParams},
    deny::DenyParams,
    events::EventsParams,
    plan::PlanParams,
    queries::{KeysParams, LocateParams, MirrorsParams, StatusParams},
    space::SpaceParams,
};
use crate::{
    api,
    key::{Key, NodeName},
    provider::repository,
};

const JSON: &str = "application/json";
/// The JSON pointer of the schema definitions.
const SCHEMAS: &str = "/components/schemas";

/// A builder for one operation.
struct Operation {
    path: &'static str,
    method: &'static str,
    spec: Map<String, Value>,
}

/// The schema generators for both directions.
struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Operation {
    fn new(method: &'static str, path: &'static str, summary: &str) -> Self {
        let Value::Object(mut spec) = json!({
            "summary": summary,
            "parameters": [],
            "responses": { "default": {
                "description": "Error",
                "content": { "application/problem+json": { "schema": { "$ref": format!("#{SCHEMAS}/Problem") } } }
            } }
        }) else {
            unreachable!("it is written as an object")
        };
        // Reads need no credentials unless rights are configured.
        let open = (method == "get").then(|| json!({}));
        let schemes = open.into_iter().chain([json!({ "token": [] }), json!({ "password": [] })]).collect();
        spec.insert("security".to_owned(), Value::Array(schemes));
        Self { path, method, spec }
    }

    /// Marks a read that always needs the admin token.
    fn for_operator(mut self) -> Self {
        self.spec["security"].as_array_mut().expect("it begins as a list").retain(|scheme| *scheme != json!({}));
        self
    }

    /// Adds the fields of `T` as query parameters.
    fn query<T: JsonSchema>(mut self, schemas: &mut Schemas) -> Self {
        let mut properties = schemas.requests.subschema_for::<T>().to_value();
        let required = properties["required"].as_array().cloned().unwrap_or_default();
        let properties = properties["properties"].as_object_mut().map(std::mem::take).unwrap_or_default();
        let described = properties.into_iter().map(|(name, schema)| {
            let is_required = required.iter().any(|required| *required == name.as_str());
            json!({ "name": name, "in": "query", "required": is_required, "schema": schema })
        });
        self.parameters().extend(described);
        self
    }

    fn parameter(mut self, name: &str, schema: Value, description: &str) -> Self {
        self.parameters().push(json!({ "name": name, "in": "query", "description": description, "schema": schema }));
        self
    }

    /// Makes the last parameter required.
    fn required(mut self) -> Self {
        self.parameters().last_mut().expect("a parameter was added")["required"] = true.into();
        self
    }

    fn string(self, name: &str, description: &str) -> Self {
        self.parameter(name, json!({ "type": "string" }), description)
    }

    fn flag(self, name: &str, default: bool, description: &str) -> Self {
        self.parameter(name, json!({ "type": "boolean", "default": default }), description)
    }

    fn number(self, name: &str, minimum: u32, description: &str) -> Self {
        self.parameter(name, json!({ "type": "integer", "minimum": minimum }), description)
    }

    fn paths(self, description: &str) -> Self {
        self.parameter("path", json!({ "type": "array", "items": { "type": "string" } }), description)
    }

    fn limit(self, default: u32) -> Self {
        let schema = json!({ "type": "integer", "minimum": 1, "maximum": default * 10, "default": default });
        self.parameter("limit", schema, "The page size; `next` in the response is the URL of the next page")
    }

    /// Adds the responses of a download with an `ETag` and ranges.
    fn download(self, media: &str) -> Self {
        self.response(200, media, Schema::default()).response(206, media, Schema::default()).empty(304)
    }

    /// Adds `T` as a possible response body for `status`.
    fn json<T: JsonSchema>(self, schemas: &mut Schemas, status: u16) -> Self {
        let schema = schemas.responses.subschema_for::<T>();
        self.response(status, JSON, schema)
    }

    fn response(mut self, status: u16, media: &str, schema: Schema) -> Self {
        let response = &mut self.spec["responses"][status.to_string()];
        response["description"] = "Success".into();
        let schemas = &mut response["content"][media]["schema"]["anyOf"];
        match schemas.as_array_mut() {
            Some(schemas) => schemas.push(schema.to_value()),
            None => *schemas = json!([schema]),
        }
        self
    }

    fn text(self, media: &str) -> Self {
        self.response(200, media, schemars::json_schema!({ "type": "string" }))
    }

    fn empty(mut self, status: u16) -> Self {
        self.spec["responses"][status.to_string()] = json!({ "description": "Success" });
        self
    }

    fn parameters(&mut self) -> &mut Vec<Value> {
        self.spec["parameters"].as_array_mut().expect("it begins as a list")
    }
}

fn queries(schemas: &mut Schemas) -> Vec<Operation> {
    let get = |path, summary| Operation::new("get", path, summary);
    let s = schemas;
    vec![
        get("/-/", "Show the status page").text("text/html"),
        get("/-/status", "Get the cluster's status").query::<StatusParams>(s).json::<api::Status>(s, 200),
        get("/-/usage", "Get the cluster's requests and bytes of the last hour").json::<api::Usage>(s, 200),
        get("/-/members", "List the members").json::<Vec<api::Member>>(s, 200),
        get("/-/mirrors", "List the mirrors").query::<MirrorsParams>(s).json::<Vec<api::Mirror>>(s, 200),
        get("/-/keys", "List keys in order; the `Link` header names the next page")
            .query::<KeysParams>(s)
            .json::<Vec<Key>>(s, 200)
            .json::<Vec<api::Listed>>(s, 200)
            .json::<Vec<api::Shortage>>(s, 200),
        get("/-/locate/{key}", "Get a key's holders and owners")
            .query::<LocateParams>(s)
            .json::<api::Location>(s, 200)
            .json::<api::Explanation>(s, 200),
        get("/-/events", "Stream the events of all nodes").query::<EventsParams>(s).text("text/event-stream"),
        get("/-/requests", "Stream this node's data requests").text("text/event-stream"),
        get("/-/history/{key}", "Get a key's recent events").json::<api::History>(s, 200),
        get("/-/pins", "List the pins").json::<Vec<api::Pin>>(s, 200),
        get("/-/deny", "List the deny rules").json::<Vec<api::DenyRule>>(s, 200),
        get("/-/space", "Measure the used space by source and package")
            .query::<SpaceParams>(s)
            .json::<api::Space>(s, 200),
        get("/-/plan", "Estimate the data movement of a membership change")
            .query::<PlanParams>(s)
            .json::<api::Plan>(s, 200),
        get("/-/healthz", "Liveness probe").text("text/plain"),
        get("/-/readyz", "Readiness probe; 503 gives the reason").text("text/plain"),
        get("/-/metrics", "Get Prometheus metrics").text("text/plain").text("application/openmetrics-text"),
        get("/-/openapi.json", "Get this document").json::<Map<String, Value>>(s, 200),
    ]
}

fn changes(schemas: &mut Schemas) -> Vec<Operation> {
    let s = schemas;
    vec![
        Operation::new("post", "/-/update/{key}", "Update a key, or the known keys that match a pattern")
            .query::<UpdateParams>(s)
            .json::<api::UpdatedKey>(s, 200)
            .json::<api::UpdatedKeys>(s, 200)
            .json::<api::Started>(s, 202),
        Operation::new("put", "/-/pins/{key}", "Pin a key or a pattern")
            .query::<PinParams>(s)
            .json::<api::IntentAck>(s, 200),
        Operation::new("put", "/-/deny/{key}", "Deny a key, a pattern or a version")
            .query::<DenyParams>(s)
            .json::<api::IntentAck>(s, 200),
        Operation::new("delete", "/-/deny/{key}", "Remove a deny rule").json::<api::IntentAck>(s, 200),
        Operation::new("delete", "/-/pins/{key}", "Remove a pin").json::<api::IntentAck>(s, 200),
        Operation::new(
            "delete",
            "/-/keys/{key}",
            "Remove all copies of a key and its children, or of all keys that match a pattern",
        )
        .json::<api::IntentAck>(s, 200),
        Operation::new("delete", "/-/members/{name}", "Remove a dead member; 409 if it is alive")
            .json::<api::RemovedMember>(s, 200),
        Operation::new("post", "/-/members/{name}/drain", "Drain a node; 409 while it has the last replica of a key")
            .query::<DrainParams>(s)
            .json::<api::Drained>(s, 200),
        Operation::new("post", "/-/reload", "Reload the settings").json::<api::Reloaded>(s, 200),
        Operation::new("post", "/-/log", "Set the log filter").query::<LogParams>(s).empty(204),
        Operation::new("post", "/-/webhook", "Receive a forge's signed webhook")
            .json::<api::Started>(s, 200)
            .json::<api::Started>(s, 202),
    ]
}

/// Describes the routes about an application's caches and actors.
fn application(s: &mut Schemas) -> Vec<Operation> {
    let get = |path, summary| Operation::new("get", path, summary);
    vec![
        get("/-/app", "Get the figures of the caches and actor types").json::<api::App>(s, 200),
        get("/-/actors/{type}", "List the ids of a type's actors")
            .for_operator()
            .query::<IdsParams>(s)
            .json::<api::ActorIds>(s, 200),
        get("/-/actors/{type}/state", "Get an actor's host, stored state and messages, without starting it")
            .for_operator()
            .query::<ActorParams>(s)
            .json::<api::Actor>(s, 200),
        get("/-/actors/{type}/messages", "List pending messages and timers")
            .for_operator()
            .query::<MessagesParams>(s)
            .json::<api::ActorMessages>(s, 200),
        Operation::new("delete", "/-/actors/{type}/messages", "Discard all messages and timers of one actor")
            .query::<ActorParams>(s)
            .json::<api::DiscardedAll>(s, 200),
        Operation::new("delete", "/-/actors/{type}/messages/{message}", "Discard a message or a timer")
            .query::<ActorParams>(s)
            .json::<api::Discarded>(s, 200),
    ]
}

/// Describes the routes that read the files of a git repository.
fn contents(s: &mut Schemas) -> Vec<Operation> {
    let get = |path, summary| Operation::new("get", path, summary);
    let archive = |path| get(path, "Download a reproducible archive").paths("Include only these files or directories");
    vec![
        get("/{repository}/-/raw/{rev}/{path}", "Download a file")
            .flag("lfs", true, "Return the content of an LFS file instead of its pointer")
            .download("text/plain")
            .download("application/octet-stream"),
        archive("/{repository}/-/archive/{rev}.tar.gz").download("application/gzip"),
        archive("/{repository}/-/archive/{rev}.zip").download("application/zip"),
        get("/{repository}/-/tree/{rev}/{path}", "List a directory")
            .flag("recursive", false, "Include subdirectories")
            .string("after", "The cursor from `next`")
            .limit(1_000)
            .json::<repository::Tree>(s, 200),
        get("/{repository}/-/grep/{rev}", "Search text files; the response has one JSON record per line")
            .string("q", "The text to search for")
            .required()
            .flag("regex", false, "Treat `q` as a POSIX extended regular expression")
            .flag("ignore_case", false, "Ignore case")
            .paths("Search only these directories or patterns, such as `*.rs`")
            .number("context", 0, "Lines before and after each match, at most 20")
            .number("skip", 0, "Matches to skip")
            .limit(1_000)
            .response(200, "application/x-ndjson", s.responses.subschema_for::<repository::GrepRecord>()),
    ]
}

/// Describes the routes that read the history of a git repository.
fn history(s: &mut Schemas) -> Vec<Operation> {
    let get = |path, summary| Operation::new("get", path, summary);
    let mut diff = |path, summary| {
        get(path, summary)
            .parameter("format", json!({ "enum": ["patch", "json"], "default": "patch" }), "Only JSON is paged")
            .paths("Compare only these files or directories")
            .flag("binary", false, "Include binary changes in a patch")
            .flag("patch", true, "Include each file's patch in JSON")
            .number("skip", 0, "Files to skip")
            .limit(1_000)
            .text("text/plain")
            .json::<repository::Diff>(s, 200)
    };
    vec![
        diff("/{repository}/-/diff/{rev}", "Compare a commit with its first parent"),
        diff("/{repository}/-/diff/{base}..{rev}", "Compare two commits"),
        diff("/{repository}/-/diff/{base}...{rev}", "Compare a commit with the merge base"),
        get("/{repository}/-/merge-base/{base}..{rev}", "Get the best common ancestor")
            .json::<repository::MergeBase>(s, 200),
        get("/{repository}/-/refs", "List branches and tags")
            .string("after", "The cursor from `next`")
            .limit(1_000)
            .json::<repository::Refs>(s, 200),
        get("/{repository}/-/commit/{rev}", "Get a commit").json::<repository::Commit>(s, 200),
        get("/{repository}/-/commits/{rev}", "List commits, newest first")
            .string("base", "Exclude the commits that this revision reaches")
            .paths("List only commits that change these files or directories")
            .flag("follow", false, "Follow one file across renames")
            .number("skip", 0, "Commits to skip")
            .limit(100)
            .json::<repository::Commits>(s, 200),
        get("/{repository}/-/blame/{rev}/{path}", "Get the commit that last changed each line")
            .number("start", 1, "The first line")
            .number("end", 1, "The last line")
            .limit(1_000)
            .json::<repository::Blame>(s, 200),
    ]
}

/// Builds the document.
pub(super) fn document() -> Value {
    let settings = || SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = SCHEMAS.into());
    let mut schemas = Schemas {
        requests: settings().with(|settings| settings.inline_subschemas = true).into_generator(),
        responses: settings().for_serialize().into_generator(),
    };
    schemas.responses.subschema_for::<api::Problem>();
    let key = schemas.requests.subschema_for::<Key>();
    let name = schemas.requests.subschema_for::<NodeName>();
    let rev = schemars::json_schema!({ "type": "string", "minLength": 1, "description": "A branch, a tag, HEAD or a commit id" });
    let file =
        schemars::json_schema!({ "type": "string", "description": "A path in the repository; empty for its root" });
    let actor_type = schemars::json_schema!({ "type": "string", "pattern": "^[A-Za-z0-9._-]+$" });
    let message = schemars::json_schema!({ "type": "string", "pattern": "^[0-9a-f]{32}$" });
    let mut paths = Map::new();
    for mut operation in queries(&mut schemas)
        .into_iter()
        .chain(changes(&mut schemas))
        .chain(application(&mut schemas))
        .chain(contents(&mut schemas))
        .chain(history(&mut schemas))
    {
        for (part, schema) in [
            ("key", &key),
            ("name", &name),
            ("repository", &key),
            ("base", &rev),
            ("rev", &rev),
            ("path", &file),
            ("type", &actor_type),
            ("message", &message),
        ] {
            if operation.path.contains(&format!("{{{part}}}")) {
                let parameter = json!({ "name": part, "in": "path", "required": true, "schema": schema });
                operation.parameters().push(parameter);
            }
        }
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method] = operation.spec.into();
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "datad-gossip", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": {
            "schemas": schemas.responses.take_definitions(true),
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "The admin token, a subject's token or a JWT" },
                "password": { "type": "http", "scheme": "basic", "description": "The token as the password, with any user name" }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Extracts the paths from the source of the routing table.
    fn routes() -> Vec<String> {
        let source = include_str!("routes.rs").split_once("Router::new()").unwrap().1;
        let paths = source.split('"').filter(|text| text.starts_with("/-/"));
        paths.map(|path| path.replace("{*", "{")).collect()
    }

    #[test]
    fn every_route_is_described_and_nothing_else() {
        let document = document();
        let mut routes = routes();
        routes.sort_unstable();
        let described: Vec<&String> =
            document["paths"].as_object().unwrap().keys().filter(|path| path.starts_with("/-/")).collect();
        assert!(routes.iter().eq(described), "{routes:?}");
    }

    #[test]
    fn every_reference_of_the_document_leads_to_a_schema() {
        let document = document();
        let text = document.to_string();
        let references: Vec<&str> =
            text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(references.len() > 20);
        for reference in references {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }
}

//! The batch API of Git LFS, as a server and as a client of one (`docs/api/batch.md` of git-lfs). Pure.

use std::collections::BTreeMap;

use http::{HeaderValue, Response, StatusCode, header};
use serde::{Deserialize, Serialize};

use super::pointer::Pointer;
use crate::provider::{Body, full};

/// The media type of all messages.
pub(super) const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/vnd.git-lfs+json");

/// The maximum batch size. git-lfs uses 100.
const OBJECTS_MAX: usize = 1_000;

const NO_UPLOADS: &str = "this mirror accepts no LFS uploads; to push to the origin directly, run \
    `git config --global url.ORIGIN_URL/.pushInsteadOf NODE_URL/`";

/// A request for objects.
#[derive(Debug, Serialize, Deserialize)]
struct BatchRequest {
    operation: String,
    #[serde(default)]
    transfers: Vec<String>,
    #[serde(default = "sha256")]
    hash_algo: String,
    objects: Vec<Pointer>,
}

fn sha256() -> String {
    "sha256".to_owned()
}

/// The error of one object in a batch response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectError {
    /// An HTTP status.
    pub(super) code: u16,
    #[serde(default)]
    pub(super) message: String,
}

impl ObjectError {
    /// Returns whether the origin has no object with this hash and size.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self.code, 404 | 410 | 422)
    }
}

/// A download link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Download {
    pub(super) href: String,
    /// Headers to send with the download request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) header: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Actions {
    download: Option<Download>,
}

#[derive(Serialize)]
struct BatchResponse {
    transfer: &'static str,
    hash_algo: String,
    objects: Vec<Object>,
}

#[derive(Serialize)]
struct Object {
    #[serde(flatten)]
    pointer: Pointer,
    #[serde(skip_serializing_if = "Option::is_none")]
    actions: Option<Actions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ObjectError>,
}

/// The relevant fields of an origin's batch response.
#[derive(Deserialize)]
struct OriginResponse {
    objects: Vec<OriginObject>,
}

#[derive(Deserialize)]
struct OriginObject {
    oid: String,
    actions: Option<Actions>,
    error: Option<ObjectError>,
}

/// Returns whether `bytes` are a batch request for an upload.
pub(in crate::providers::git) fn is_upload(bytes: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Operation {
        operation: String,
    }
    serde_json::from_slice::<Operation>(bytes).is_ok_and(|request| request.operation == "upload")
}

/// Parses a batch request for a download.
///
/// # Errors
/// The status and the reason of the refusal.
pub(super) fn parse_request(bytes: &[u8]) -> Result<Vec<Pointer>, (StatusCode, String)> {
    let invalid =
        |error: serde_json::Error| (StatusCode::UNPROCESSABLE_ENTITY, format!("not a batch request: {error}"));
    let request: BatchRequest = serde_json::from_slice(bytes).map_err(invalid)?;
    match request.operation.as_str() {
        "download" => {}
        "upload" => return Err((StatusCode::FORBIDDEN, NO_UPLOADS.to_owned())),
        _ => return Err((StatusCode::UNPROCESSABLE_ENTITY, "the operation must be `download`".to_owned())),
    }
    if request.hash_algo != sha256() {
        return Err((StatusCode::CONFLICT, "only the hash algorithm sha256 is supported".to_owned()));
    }
    if request.objects.len() > OBJECTS_MAX {
        let reason = format!("a batch is limited to {OBJECTS_MAX} objects");
        return Err((StatusCode::PAYLOAD_TOO_LARGE, reason));
    }
    Ok(request.objects)
}

/// Builds a batch response with a link below `base` for each object that is not `missing`.
pub(super) fn response(base: &str, objects: Vec<Pointer>, missing: &BTreeMap<Pointer, ObjectError>) -> Response<Body> {
    let object = |pointer: Pointer| {
        let error = missing.get(&pointer).cloned();
        let download = Download { href: format!("{base}{pointer}"), header: None };
        let actions = error.is_none().then_some(Actions { download: Some(download) });
        Object { pointer, actions, error }
    };
    let objects = objects.into_iter().map(object).collect();
    message(StatusCode::OK, &BatchResponse { transfer: "basic", hash_algo: sha256(), objects })
}

/// Builds an error response whose message git-lfs displays.
pub(in crate::providers::git) fn refusal(status: StatusCode, text: &str) -> Response<Body> {
    message(status, &serde_json::json!({ "message": text }))
}

fn message(status: StatusCode, content: &impl Serialize) -> Response<Body> {
    let mut response = Response::new(full(serde_json::to_vec(content).expect("texts and numbers")));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, MEDIA_TYPE);
    response
}

/// Serializes a download request.
pub(super) fn request(objects: &[Pointer]) -> Vec<u8> {
    let operation = "download".to_owned();
    let transfers = vec!["basic".to_owned()];
    let request = BatchRequest { operation, transfers, hash_algo: sha256(), objects: objects.to_vec() };
    serde_json::to_vec(&request).expect("texts and numbers")
}

/// Parses a batch response into one result for each of `objects`.
///
/// # Errors
/// The response is malformed.
pub(super) fn parse_response(
    bytes: &[u8],
    objects: &[Pointer],
) -> Result<Vec<Result<Download, ObjectError>>, serde_json::Error> {
    let parsed: OriginResponse = serde_json::from_slice(bytes)?;
    let parsed: BTreeMap<&str, &OriginObject> =
        parsed.objects.iter().map(|object| (object.oid.as_str(), object)).collect();
    let link = |pointer: &Pointer| match parsed.get(pointer.oid.as_str()) {
        Some(OriginObject { error: Some(missing), .. }) => Err(missing.clone()),
        Some(OriginObject { actions: Some(Actions { download: Some(download) }), .. }) => Ok(download.clone()),
        // An omission is not a definite "not found".
        _ => Err(ObjectError { code: 0, message: String::new() }),
    };
    Ok(objects.iter().map(link).collect())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use super::*;

    fn pointer(digit: char) -> Pointer {
        Pointer { oid: digit.to_string().repeat(64), size: 7 }
    }

    fn refused(request: &str) -> u16 {
        parse_request(request.as_bytes()).unwrap_err().0.as_u16()
    }

    #[test]
    fn a_question_is_read_and_whatever_else_is_refused() {
        let objects = [pointer('a'), pointer('b')];
        assert_eq!(parse_request(&request(&objects)).unwrap(), objects);
        let least = format!(r#"{{"operation":"download","objects":[{{"oid":"{}","size":7}}]}}"#, "a".repeat(64));
        assert_eq!(parse_request(least.as_bytes()).unwrap(), objects[..1]);
        for invalid in [
            "",
            "[]",
            r#"{"operation":"download"}"#,
            r#"{"operation":"delete","objects":[]}"#,
            r#"{"operation":"download","objects":[{"oid":"../../x","size":1}]}"#,
            &least.replace(":7", ":-7"),
            &least.replace(":7", ":99999999999999999999"),
            &least.replace('a', "A"),
        ] {
            assert_eq!(refused(invalid), 422, "{invalid}");
        }
        assert_eq!(refused(&least.replace("download", "upload")), 403);
        assert_eq!(refused(r#"{"operation":"download","hash_algo":"sha512","objects":[]}"#), 409);
        let many = vec![pointer('a'); OBJECTS_MAX + 1];
        assert_eq!(refused(&String::from_utf8(request(&many)).unwrap()), 413);
    }

    #[tokio::test]
    async fn links_lead_to_where_the_client_has_asked_and_missing_objects_have_a_reason() {
        let missing = ObjectError { code: 404, message: "gone".to_owned() };
        let response = response("https://h/r/", vec![pointer('a'), pointer('b')], &[(pointer('b'), missing)].into());
        assert_eq!(response.headers()[header::CONTENT_TYPE], MEDIA_TYPE);
        let parsed: Value = serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap();
        let a = "a".repeat(64);
        let b = "b".repeat(64);
        let objects = json!([
            { "oid": a, "size": 7, "actions": { "download": { "href": format!("https://h/r/{a}/7") } } },
            { "oid": b, "size": 7, "error": { "code": 404, "message": "gone" } },
        ]);
        assert_eq!(parsed, json!({ "transfer": "basic", "hash_algo": "sha256", "objects": objects }));
    }

    #[test]
    fn an_origin_may_answer_in_any_order_and_leave_things_out() {
        let [a, b, c, d] = ['a', 'b', 'c', 'd'].map(pointer);
        let parsed = json!({ "objects": [
            { "oid": b.oid, "error": { "code": 410 } },
            { "oid": c.oid, "size": 7 },
            { "oid": a.oid, "size": 7, "authenticated": true, "actions": { "download": {
                "href": "https://s/a", "header": { "X-Token": "1" }, "expires_in": 60 } } },
        ] });
        let links = parse_response(parsed.to_string().as_bytes(), &[a, b, c, d]).unwrap();
        let header = Some([("X-Token".to_owned(), "1".to_owned())].into());
        assert_eq!(links[0], Ok(Download { href: "https://s/a".to_owned(), header }));
        let codes: Vec<u16> = links[1..].iter().map(|link| link.as_ref().unwrap_err().code).collect();
        assert_eq!(codes, [410, 0, 0]);
        assert!(parse_response(b"<html>", &[]).is_err());
    }
}

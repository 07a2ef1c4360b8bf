//! The forges' event names and payload formats. Pure.
//!
//! Gitea, Forgejo and Gogs follow GitHub, which describes a `repository`. GitLab describes a `project`. For a pull or
//! merge request, that is the target repository, which has the request's references.

use http::{HeaderMap, header};
use percent_encoding::percent_decode;
use serde::Deserialize;
use serde_json::Value;
use url::Url;

const EVENT_HEADERS: [&str; 5] =
    ["x-github-event", "x-gitea-event", "x-forgejo-event", "x-gogs-event", "x-gitlab-event"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventKind {
    /// A repository's references, default branch or name may have changed. Also a delivery that names no event.
    Change,
    /// A GitLab system hook, which may be about anything.
    System,
    Irrelevant,
}

impl EventKind {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let Some(name) = EVENT_HEADERS.iter().find_map(|name| headers.get(*name)) else { return Self::Change };
        match name.to_str().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
            "push" | "create" | "delete" | "pull_request" | "pull_request_sync" | "merge_group" | "repository" => {
                Self::Change
            }
            "push hook" | "tag push hook" | "merge request hook" => Self::Change,
            "system hook" => Self::System,
            _ => Self::Irrelevant,
        }
    }
}

pub(super) fn is_form(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form-urlencoded"))
}

/// Decodes the `payload` field of a form. It stays bytes, because a lossy conversion to text could triple its size.
pub(super) fn form_field(headers: &HeaderMap, body: &[u8]) -> Option<Vec<u8>> {
    let form = is_form(headers).then_some(body)?;
    let encoded = form.split(|byte| *byte == b'&').find_map(|pair| pair.strip_prefix(b"payload="))?;
    let words = encoded.split(|byte| *byte == b'+');
    Some(words.flat_map(|word| std::iter::once(b' ').chain(percent_decode(word))).skip(1).collect())
}

/// The relevant fields of a payload. The bulk, such as the commits, is skipped without being stored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Payload {
    repository: Value,
    changes: Value,
    project: Value,
    project_id: Value,
    path_with_namespace: Value,
    old_path_with_namespace: Value,
}

/// The repository that an event is about.
#[derive(Debug, Default)]
pub(super) struct Repository {
    pub(super) urls: Vec<String>,
    /// Its path on the forge, such as `org/repo`.
    pub(super) path: Option<String>,
    pub(super) id: Option<RepositoryId>,
    /// Its previous path, if the event is a rename or a transfer.
    pub(super) renamed_from: Option<String>,
}

/// Identifies a repository across renames.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RepositoryId {
    forge: String,
    number: u64,
}

impl Repository {
    pub(super) fn parse(json: &[u8]) -> serde_json::Result<Self> {
        let payload: Payload = serde_json::from_slice(json)?;
        let Payload { repository, project, .. } = &payload;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let urls = [
            &repository["clone_url"],
            &project["git_http_url"],
            &repository["git_http_url"],
            &repository["html_url"],
            &project["web_url"],
            &repository["ssh_url"],
            &project["git_ssh_url"],
        ];
        let urls: Vec<String> = urls.into_iter().filter_map(text).collect();
        let path = [&repository["full_name"], &project["path_with_namespace"], &payload.path_with_namespace]
            .into_iter()
            .find_map(text);
        let number = [&repository["id"], &project["id"], &payload.project_id].into_iter().find_map(Value::as_u64);
        let forge = urls.iter().find_map(|url| Url::parse(url).ok()).map(|url| url.authority().to_owned());
        let id = number.map(|number| RepositoryId { forge: forge.unwrap_or_default(), number });
        let renamed_from =
            text(&payload.old_path_with_namespace).or_else(|| path_before(&payload.changes, path.as_deref()?));
        Ok(Self { urls, path, id, renamed_from })
    }

    /// Returns the repository at another path of the same forge.
    pub(super) fn at(&self, path: &str) -> Self {
        let moved = |url: &String| {
            let (before, after) = url.rsplit_once(self.path.as_deref()?)?;
            Some(format!("{before}{path}{after}"))
        };
        Self { urls: self.urls.iter().filter_map(moved).collect(), path: Some(path.to_owned()), ..Self::default() }
    }
}

/// Undoes the `changes` of GitHub's `renamed` and `transferred` events.
fn path_before(changes: &Value, path: &str) -> Option<String> {
    let (owner, name) = path.rsplit_once('/')?;
    let owner = ["organization", "user"]
        .into_iter()
        .find_map(|kind| changes["owner"]["from"][kind]["login"].as_str())
        .unwrap_or(owner);
    let name = changes["repository"]["name"]["from"].as_str().unwrap_or(name);
    Some(format!("{owner}/{name}")).filter(|before| before != path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(payload: &Value) -> Repository {
        Repository::parse(payload.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn fields_of_the_wrong_type_are_ignored() {
        let odd =
            parse(&json!({ "repository": { "clone_url": 7, "full_name": ["x"] }, "project": "x", "changes": [] }));
        assert_eq!((odd.urls, odd.path, odd.id), (vec![], None, None));
    }

    #[test]
    fn ids_and_former_paths_stay_on_their_forge() {
        let on = |host| {
            parse(
                &json!({ "repository": { "id": 1, "clone_url": format!("https://{host}/o/r.git"), "full_name": "o/r" } }),
            )
        };
        assert_ne!(on("a.example").id, on("b.example").id);
        assert_eq!(on("a.example").at("p/old").urls, ["https://a.example/p/old.git"]);
    }

    #[test]
    fn a_form_field_is_decoded() {
        let form = HeaderMap::from_iter([(header::CONTENT_TYPE, "application/x-www-form-urlencoded".parse().unwrap())]);
        assert_eq!(form_field(&form, b"a=1&payload=%7B++%2B%26%7D+&b=2").unwrap(), b"{  +&} ");
        assert_eq!((form_field(&form, b"{}"), form_field(&HeaderMap::new(), b"payload=1")), (None, None));
    }
}

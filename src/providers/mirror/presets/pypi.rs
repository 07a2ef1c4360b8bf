//! Python's simple repository API: HTML (PEP 503), JSON (PEP 691) and metadata files (PEP 658).
//!
//! | request | key |
//! | --- | --- |
//! | `simple/` | `@projects` |
//! | `simple/Some_Name/` | `some-name`, with a variant for JSON |
//! | `files/some-name/HASH/FILE` | `some-name/HASH/FILE` |
//! | `pypi/some-name/json`, `pypi/some-name/VERSION/json` | `some-name/@json`, `some-name/@json/VERSION` |
//! | `packages/.../FILE`, as at the origin | that of the file which the origin has at that path; see `origin_paths` |
//!
//! `HASH` is the start of the file's SHA-256, so a file that a private index replaces gets a new key.

mod origin_paths;

use std::collections::BTreeMap;

use async_trait::async_trait;
use http::{StatusCode, header};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, value::RawValue};
use url::Url;

use crate::{
    provider::{
        UpdateError,
        digest::{ALGORITHMS, Digest},
    },
    providers::{
        mirror::{
            accept,
            document::Editor,
            escape::{EMPTY, from_url, to_url},
            exchange::{Exchange, Reply},
            fetch::{Fetch, Fetched, Index},
            html::{Tag, visit_tags},
            preset::{INDEX, Preset, file_name, is_name, segments},
            releases::pypi::{API, DISTRIBUTIONS, JSON, PROJECTS, fold},
            rewrite::{Parser, json},
            rules::Lifetime,
        },
        parts::plain,
    },
    util::header::header_value,
};

const PREFER_JSON: &str =
    "application/vnd.pypi.simple.v1+json, application/vnd.pypi.simple.v1+html; q=0.1, text/html; q=0.01";
/// The names of the field with the hash of a metadata file.
const METADATA: [&str; 3] = ["core-metadata", "dist-info-metadata", "data-dist-info-metadata"];

pub(super) struct Pypi;

#[async_trait]
impl Preset for Pypi {
    fn lifetime(&self, path: &str) -> Lifetime {
        if path.split_once('/').is_some_and(|(_, rest)| !rest.starts_with(API)) { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        match segments(requested)[..] {
            ["simple"] | ["simple", EMPTY] => Some(PROJECTS.to_owned()),
            ["simple", project] | ["simple", project, EMPTY] => normalize(project),
            ["files", project, hash, file] => Some(format!("{}/{hash}/{file}", normalize(project)?)),
            ["pypi", project, "json"] | ["pypi", project, "json", EMPTY] | [project, "json"] => {
                Some(format!("{}/{API}", normalize(project)?))
            }
            ["pypi", project, version, "json"] | [project, version, "json"] => {
                Some(format!("{}/{API}/{version}", normalize(project)?))
            }
            ["packages", .., file] => Some(format!("{}/@{requested}", project_of(file)?)),
            _ => None,
        }
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.split('/').next()
    }

    fn variant(&self, path: &str, accept: &str) -> Option<String> {
        let offers =
            [JSON, "application/vnd.pypi.simple.latest+json", "application/vnd.pypi.simple.v1+html", "text/html"];
        let is_json = || accept::best(accept, offers).is_some_and(|best| best.ends_with("json"));
        (!path.contains('/')).then(|| if is_json() { JSON.to_owned() } else { String::new() })
    }

    fn stand_in(&self, path: &str, is_default: bool, accept: &str) -> Option<&'static str> {
        let other = if is_default { [JSON, "application/*", "*/*"] } else { ["text/html", "text/*", "*/*"] };
        (!path.contains('/') && accept::allows(accept, &other)).then_some(JSON)
    }

    fn is_text(&self, _path: &str) -> bool {
        true
    }

    fn allows_leading_spaces(&self, _path: &str) -> bool {
        true
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let (project, file) = fetch.path.split_once('/').unwrap_or((fetch.path, ""));
        let page = match project {
            PROJECTS => String::new(),
            _ if normalize(project).as_deref() == Some(project) => format!("{project}/"),
            _ => return Err(UpdateError::NotFound),
        };
        let root = fetch.site.client.http.origin.path().trim_end_matches('/');
        let (url, other_url) = match root.ends_with("simple") {
            true => (fetch.url(&page), None),
            false => (fetch.url(&format!("simple/{page}")), (!root.is_empty()).then(|| fetch.url(&page))),
        };
        let path = project.to_owned();
        let variant = Some((JSON, PREFER_JSON));
        let index = Index { path, url, other_url, variant, accept: "text/html", parser: Parser::Text(rewrite) };
        if let Some(version) = file.strip_prefix(API) {
            let url = index
                .url
                .join(&format!("../../pypi/{project}{}/json", to_url(version)))
                .map_err(|_| UpdateError::NotFound)?;
            let accept = "application/json";
            let parser = Parser::Text(rewrite_api);
            return fetch.document(&Index { url, other_url: None, variant: None, accept, parser, ..index }).await;
        }
        if file.is_empty() {
            return fetch.document(&index).await;
        }
        let at_tier =
            |path: &str| index.url.join(&format!("../../{}", to_url(path))).map_err(|_| UpdateError::NotFound);
        if let Some(path) = file.strip_prefix(origin_paths::POINTER) {
            return Box::pin(origin_paths::ask_upstream(&fetch, &at_tier(path)?)).await;
        }
        fetch.artifact(&index, file, &at_tier(&format!("files/{project}/{file}"))?).await?.ok_or(UpdateError::NotFound)
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let requested = exchange.request.uri.path();
        match exchange.path.split_once('/') {
            Some((_, rest)) if rest.starts_with(API) => return exchange.serve_document().await,
            Some((project, rest)) if rest.starts_with('@') => {
                return Box::pin(origin_paths::serve(exchange, project, &rest[1..])).await;
            }
            Some((project, _)) => return exchange.serve_artifact(project, JSON).await,
            None => {}
        }
        if requested.ends_with('/') {
            return exchange.serve_document().await;
        }
        // The relative links need the final slash.
        let location = header_value(&format!("{}/", file_name(requested))).map_err(|error| exchange.failure(error))?;
        let mut response = plain(StatusCode::MOVED_PERMANENTLY, "");
        response.headers_mut().insert(header::LOCATION, location);
        Ok(response)
    }
}

/// Returns the project of a distribution. Only the names of old source archives have hyphens before the version.
fn project_of(file: &str) -> Option<String> {
    let mut hyphens = file.match_indices('-').map(|(at, _)| at);
    let starts_version = |at: &usize| {
        let rest = file[at + 1..].trim_start_matches(|letter: char| letter.is_ascii_digit());
        rest.starts_with('.') || file.contains(".whl")
    };
    normalize(&file[..hyphens.find(starts_version).or(file.rfind('-'))?])
}

/// Points the files in a response of the JSON API at the mirror.
pub(in crate::providers::mirror) fn rewrite_api(
    editor: &mut Editor<'_>,
    project: &str,
    url: &Url,
) -> Result<(), String> {
    #[derive(Deserialize)]
    struct File<'a> {
        #[serde(borrow)]
        url: &'a RawValue,
        #[serde(default)]
        digests: Value,
    }
    #[derive(Deserialize)]
    struct Project<'a> {
        #[serde(rename = "info")]
        _info: IgnoredAny,
        #[serde(borrow, default)]
        urls: Vec<File<'a>>,
        #[serde(default)]
        releases: BTreeMap<String, Vec<File<'a>>>,
    }
    let Project { urls, releases, .. } = json(editor.text)?;
    for file in urls.into_iter().chain(releases.into_values().flatten()) {
        let digest = file.digests["sha256"].as_str().and_then(|hex| Digest::new("sha256", hex));
        let name = url.join(&json::<String>(file.url.get())?).ok().and_then(|url| artifact_name(&url, digest.as_ref()));
        editor.replace_with_url(
            file.url.get(),
            &format!("files/{project}/{}", to_url(&name.ok_or("a file has an invalid `url`")?)),
        );
    }
    Ok(())
}

/// Returns `HASH/FILE`.
fn artifact_name(url: &Url, digest: Option<&Digest>) -> Option<String> {
    let hash = digest.filter(|digest| digest.algorithm == "sha256").map_or("_", |digest| &digest.hex[..16]);
    Some(format!("{hash}/{}", from_url(url.path_segments()?.next_back().filter(|file| !file.is_empty())?).ok()?))
}

fn normalize(project: &str) -> Option<String> {
    let ends_well = project.trim_matches(['-', '_', '.']) == project;
    (is_name(project, "-_.") && ends_well).then(|| fold(project))
}

pub(in crate::providers::mirror) fn rewrite(editor: &mut Editor<'_>, project: &str, url: &Url) -> Result<(), String> {
    let mut page = Page { editor, project, base: url.clone(), has_entries: false };
    match page.editor.text.trim_start().chars().next() {
        Some('{') if project == PROJECTS => {
            let fields: BTreeMap<String, IgnoredAny> = json(page.editor.text)?;
            fields.get("projects").map(drop).ok_or_else(|| "the JSON has no `projects`".to_owned())
        }
        Some('{') => page.rewrite_json(),
        Some('<') => page.rewrite_html(),
        _ => Err("the page is neither HTML nor JSON".to_owned()),
    }
}

/// Tells an index without entries from an error page, by the headings that index servers and web servers write.
fn is_empty_index(html: &str, project: &str) -> bool {
    let html = html.to_ascii_lowercase();
    let mut subjects =
        html.split("links for ").skip(1).filter_map(|rest| normalize(rest.split(['<', ' ', '\n']).next()?));
    let marks = ["pypi:repository-version", "simple index", "index of /", "directory listing for /"];
    subjects.any(|subject| subject == project) || marks.iter().any(|mark| html.contains(mark))
}

struct Page<'e, 'a> {
    editor: &'e mut Editor<'a>,
    project: &'e str,
    base: Url,
    /// Whether a link to a distribution has been seen, or in the list of projects one to a project.
    has_entries: bool,
}

impl<'a> Page<'_, 'a> {
    fn rewrite_html(&mut self) -> Result<(), String> {
        visit_tags(self.editor.text, |tag| self.rewrite_tag(&tag))?;
        let is_index = self.has_entries || is_empty_index(self.editor.text, self.project);
        if is_index { Ok(()) } else { Err("the HTML page is not a package index".to_owned()) }
    }

    fn rewrite_json(&mut self) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Project<'a> {
            #[serde(borrow)]
            files: Vec<BTreeMap<String, &'a RawValue>>,
        }
        for file in json::<Project<'a>>(self.editor.text)?.files {
            let digest = |field: &str| {
                let hashes: Value = json(file.get(field)?.get()).ok()?;
                let mut algorithms = ["sha256"].into_iter().chain(ALGORITHMS.map(|(name, _)| name));
                algorithms.find_map(|name| Digest::new(name, hashes[name].as_str()?))
            };
            let url = file.get("url").ok_or("a file has no `url`")?.get();
            let link = self.link(&json::<String>(url)?, digest("hashes"), METADATA.into_iter().find_map(digest));
            self.editor.replace(url, Value::from(link.ok_or("a file has an invalid `url`")?).to_string());
            if let Some(provenance) = file.get("provenance") {
                self.editor.replace(provenance.get(), "null");
            }
        }
        Ok(())
    }

    fn rewrite_tag(&mut self, tag: &Tag<'a>) {
        let Some(href) = tag.attribute("href") else { return };
        let link = if tag.name.eq_ignore_ascii_case("base") {
            self.base = self.base.join(&href.value()).unwrap_or_else(|_| self.base.clone());
            None
        } else if !tag.name.eq_ignore_ascii_case("a") {
            None
        } else if self.project == PROJECTS {
            let is_below = |url: Url| url.path().strip_prefix(self.base.path()).is_some_and(|rest| !rest.is_empty());
            self.has_entries = self.has_entries || self.base.join(&href.value()).is_ok_and(is_below);
            normalize(file_name(href.value().trim_end_matches('/'))).map(|project| project + "/")
        } else {
            let metadata =
                METADATA.iter().find_map(|name| Digest::parse(&tag.attribute(&format!("data-{name}"))?.value()));
            self.link(&href.value(), None, metadata)
        };
        let attribute = link.map(|link| format!("href=\"{}\"", link.replace('&', "&amp;")));
        self.editor.replace(href.source, attribute.unwrap_or_default());
        if let Some(provenance) = tag.attribute("data-provenance") {
            self.editor.replace(provenance.source, "");
        }
    }

    /// Records a file and its metadata file, and returns the relative link to it.
    fn link(&mut self, href: &str, digest: Option<Digest>, metadata: Option<Digest>) -> Option<String> {
        let mut url = self.base.join(href).ok()?;
        let digest = digest.or_else(|| url.fragment()?.split('&').find_map(Digest::parse));
        let fragment = url[url::Position::AfterQuery..].to_owned();
        url.set_fragment(None);
        let name = artifact_name(&url, digest.as_ref())?;
        self.has_entries |= digest.is_some() || DISTRIBUTIONS.iter().any(|extension| name.ends_with(extension));
        self.editor.link(&name, url.as_str(), digest.as_ref());
        url.set_path(&format!("{}.metadata", url.path()));
        self.editor.link(&format!("{name}.metadata"), url.as_str(), metadata.as_ref());
        Some(format!("../../files/{}/{}{fragment}", self.project, to_url(&name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(text: &str) -> Result<String, String> {
        let mut editor = Editor::new(text);
        rewrite(&mut editor, "a", &Url::parse("https://index.example/simple/a/").unwrap())?;
        Ok(String::from_utf8(editor.finish().body).unwrap())
    }

    #[test]
    fn only_the_links_of_a_page_change() {
        let page = "<base href=//cdn.example/><!-- <a href=x> --><A data-requires-python='>=3' HREF = 'a+b.whl?x&amp;y#egg=a' data-yanked>";
        let expected = "<base ><!-- <a href=x> --><A data-requires-python='>=3' href=\"../../files/a/_/a%2Bb.whl#egg=a\" data-yanked>";
        assert_eq!(rewritten(page).unwrap(), expected);
    }

    #[test]
    fn a_page_without_files_needs_the_heading_of_an_index() {
        assert!(rewritten("<h1>Links for A</h1><a href=../>up</a>").is_ok());
        assert!(rewritten("<h1>Links for customers</h1><a href=/status>status</a>").is_err());
    }

    #[test]
    fn broken_pages_are_errors() {
        for page in
            ["", "Bad Gateway", "<h1>Maintenance</h1>", "<a href=\"a.wh", "{\"files\":[", "{}", "{\"files\":[{}]}"]
        {
            assert!(rewritten(page).is_err(), "{page}");
        }
    }
}

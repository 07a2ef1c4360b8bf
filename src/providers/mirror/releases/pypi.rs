//! Python distributions. A young file is omitted. A denied one is yanked (PEP 592), so that an installer which is told to use
//! exactly that version shows the reason. So is one that is not held in an outage.

use std::collections::BTreeSet;

use pep440_rs::Version;
use serde_json::Value;
use serde_json::json;

use super::scheme::{IndexFormat, NOT_HELD, Refusal, Refused, Release, Versions, parse_time, ranked};
use crate::providers::{
    escape::from_url,
    mirror::{
        document::Editor,
        html::{Tag, visit_tags},
        rewrite::json,
    },
};
use crate::util::json::canonical;

pub(in crate::providers::mirror) const JSON: &str = "application/vnd.pypi.simple.v1+json";
pub(in crate::providers::mirror) const API: &str = "@json";
pub(in crate::providers::mirror) const PROJECTS: &str = "@projects";
pub(in crate::providers::mirror) const DISTRIBUTIONS: [&str; 8] =
    [".whl", ".tar.gz", ".zip", ".egg", ".tar.bz2", ".tar.xz", ".tgz", ".tar"];

pub(in crate::providers::mirror) struct Pypi;

/// Normalizes the name of a project (PEP 503).
pub(in crate::providers::mirror) fn fold(project: &str) -> String {
    Vec::from_iter(project.split(['-', '_', '.']).filter(|word| !word.is_empty())).join("-").to_ascii_lowercase()
}

impl Versions for Pypi {
    fn version<'f>(&self, package: &str, file: &'f str) -> Option<&'f str> {
        let (folder, name) = file.rsplit_once('/')?;
        let name = name.trim_end_matches(".metadata");
        if folder == API {
            return Some(name);
        }
        if name.ends_with(".whl") || name.ends_with(".egg") {
            return name.split('-').nth(1);
        }
        let stem = DISTRIBUTIONS.iter().find_map(|extension| name.strip_suffix(extension)).unwrap_or(name);
        let hyphen = stem.match_indices('-').map(|(at, _)| at).find(|at| fold(&stem[..*at]) == package);
        Some(&stem[hyphen.or(stem.rfind('-'))? + 1..])
    }

    fn is_metadata(&self, file: &str) -> bool {
        file.starts_with(API) || file.ends_with(".metadata")
    }

    fn meanings(&self, typed: &str) -> Vec<String> {
        let Some((project, version)) = typed.split_once("==") else { return vec![typed.to_owned()] };
        let project = project.split('[').next().unwrap_or(project);
        vec![format!("{}@{}", project.trim(), version.trim_start_matches(['=', ' ']))]
    }

    fn package(&self, typed: &str) -> String {
        let (project, rest) = typed.split_at(typed.find('/').unwrap_or(typed.len()));
        let is_for_files = project.contains('*') && DISTRIBUTIONS.iter().any(|extension| project.ends_with(extension));
        if is_for_files { typed.to_owned() } else { fold(project) + rest }
    }

    fn is_version(&self, text: &str) -> bool {
        text.parse::<Version>().is_ok()
    }

    /// As for `==`, `1.0` covers `1.0.0` and `1.0+cpu`.
    fn covers(&self, ruled: &str, version: &str) -> bool {
        let both = ruled.parse::<Version>().ok().zip(version.parse::<Version>().ok());
        both.is_some_and(|(ruled, version)| ruled == version || ruled == version.without_local())
    }

    fn index(&self) -> Option<&dyn IndexFormat> {
        Some(self)
    }
}

impl IndexFormat for Pypi {
    fn is_index(&self, package: &str, file: &str) -> bool {
        package != PROJECTS && (file.is_empty() || file.starts_with(API))
    }

    fn dated_variant(&self) -> Option<&'static str> {
        Some(JSON)
    }

    fn can_steer(&self) -> bool {
        true
    }

    fn list(&self, text: &str, package: &str) -> Result<Vec<Release>, String> {
        let mut releases = Vec::new();
        let mut add = |release: Option<Release>, is_yanked: bool| {
            let Some(release) = release else { return };
            let version = release.version.parse::<Version>().ok().filter(|_| !is_yanked);
            releases.push((release, version));
        };
        if is_html(text) {
            visit_tags(text, |tag| add(of_anchor(&tag, package), tag.attribute("data-yanked").is_some()))?;
        } else {
            for file in file_lists(&mut json(text)?).into_iter().flatten() {
                add(of_object(file, package), !matches!(file["yanked"], Value::Null | Value::Bool(false)));
            }
        }
        Ok(ranked(releases, Version::is_stable))
    }

    fn filter(&self, editor: &mut Editor<'_>, package: &str, refused: &Refused) -> Result<(), String> {
        if is_html(editor.text) {
            return Ok(visit_tags(editor.text, |tag| {
                let _ = filter_anchor(editor, &tag, package, refused);
            })?);
        }
        let mut root = json(editor.text)?;
        let mut remaining = BTreeSet::new();
        let mut omitted = BTreeSet::new();
        for files in file_lists(&mut root) {
            files.retain_mut(|file| {
                let Some(Release { file: name, version, .. }) = of_object(file, package) else { return true };
                let is_kept = match refused.get(&name).map(yank_reason) {
                    Some(Some(reason)) => {
                        yank(file, reason);
                        true
                    }
                    refusal => refusal.is_none(),
                };
                if is_kept { &mut remaining } else { &mut omitted }.extend(version.parse::<Version>());
                is_kept
            });
        }
        let gone = &omitted - &remaining;
        let remains = |version: &str| !version.parse::<Version>().is_ok_and(|version| gone.contains(&version));
        if let Some(Value::Array(versions)) = root.get_mut("versions") {
            versions.retain(|version| version.as_str().is_none_or(remains));
        }
        if let Some(Value::Object(releases)) = root.get_mut("releases") {
            releases.retain(|version, _| remains(version));
        }
        lower_info(&mut root, package, refused);
        editor.replace(editor.text, canonical(root));
        Ok(())
    }
}

/// Makes `info` of the JSON API name the newest remaining version, if none of its own files remain.
fn lower_info(root: &mut Value, package: &str, refused: &Refused) -> Option<()> {
    let named: Version = root["info"]["version"].as_str()?.parse().ok()?;
    let is_usable = |files: &Value| files.as_array().into_iter().flatten().any(|file| file["yanked"] != true);
    let is_refused =
        refused.keys().filter_map(|file| Pypi.version(package, file)?.parse().ok()).any(|it: Version| it == named);
    if !is_refused || is_usable(&root["urls"]) {
        return None;
    }
    let usable = root["releases"].as_object().into_iter().flatten().filter(|(_, files)| is_usable(files));
    let newest = usable.max_by_key(|(version, _)| version.parse::<Version>().ok().map(|it| (it.is_stable(), it)));
    let (version, files) = newest.map_or((Value::Null, json!([])), |(version, files)| (json!(version), files.clone()));
    let info = &mut root["info"];
    // Only the hidden version's values are known.
    for name in ["requires_dist", "provides_extra", "release_url", "download_url"] {
        info[name] = Value::Null;
    }
    info["version"] = version;
    info["requires_python"] = files[0]["requires_python"].clone();
    root["urls"] = files;
    Some(())
}

/// Returns `None` for a file that is omitted.
fn yank_reason(refusal: &Refusal) -> Option<&str> {
    match refusal {
        Refusal::Denied(reason) => Some(reason),
        Refusal::NotHeld => Some(NOT_HELD),
        Refusal::TooYoung(_) | Refusal::Undated => None,
    }
}

fn yank(file: &mut Value, reason: &str) {
    let is_api = file.get("digests").is_some();
    file["yanked"] = true.into();
    file[if is_api { "yanked_reason" } else { "yanked" }] = reason.into();
}

fn filter_anchor<'a>(editor: &mut Editor<'a>, tag: &Tag<'a>, package: &str, refused: &Refused) -> Option<()> {
    if let Some(reason) = yank_reason(refused.get(&of_anchor(tag, package)?.file)?) {
        editor.replace(tag.name, format!("a data-yanked=\"{}\"", quick_xml::escape::escape(reason)));
        editor.replace(tag.attribute("data-yanked")?.source, "");
    } else {
        let element = &editor.text[tag.source.as_ptr().addr() - editor.text.as_ptr().addr()..];
        let next = tag.source.len() + element[tag.source.len()..].find('<').unwrap_or(0);
        let is_closed = element.get(next..next + 4).is_some_and(|end| end.eq_ignore_ascii_case("</a>"));
        editor.replace(&element[..if is_closed { next + 4 } else { next }], "");
    }
    Some(())
}

fn is_html(text: &str) -> bool {
    text.trim_start().starts_with('<')
}

/// Returns the lists of files in a page of the simple API or the JSON API.
fn file_lists(root: &mut Value) -> Vec<&mut Vec<Value>> {
    let lists = root.as_object_mut().into_iter().flatten().flat_map(|(name, value)| match (name.as_str(), value) {
        ("files" | "urls", Value::Array(files)) => vec![files],
        ("releases", Value::Object(releases)) => releases.values_mut().filter_map(Value::as_array_mut).collect(),
        _ => Vec::new(),
    });
    lists.collect()
}

fn of_anchor(tag: &Tag<'_>, package: &str) -> Option<Release> {
    release(
        package,
        &tag.attribute("href")?.value(),
        tag.attribute("data-upload-time").map(|time| time.value()).as_deref(),
    )
}

fn of_object(file: &Value, package: &str) -> Option<Release> {
    release(package, file["url"].as_str()?, file["upload-time"].as_str().or(file["upload_time_iso_8601"].as_str()))
}

fn release(package: &str, link: &str, time: Option<&str>) -> Option<Release> {
    let file = from_url(link.split('#').next()?.split_once(&format!("/files/{package}/"))?.1).ok()?;
    Some(Release {
        version: Pypi.version(package, &file).unwrap_or_default().to_owned(),
        file,
        published: time.and_then(parse_time),
        rank: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_recognized_under_each_spelling() {
        for name in [
            "my_2-1.0-py3-none-any.whl",
            "my_2-1.0.0+cpu-1-py3-none-any.whl.metadata",
            "My-2-01.0.tar.gz",
            "my.2-v1.zip",
        ] {
            assert!(Pypi.covers("1.0", Pypi.version("my-2", &format!("_/{name}")).unwrap()), "{name}");
        }
        assert!(!Pypi.covers("1.0", "1.0.post1") && !Pypi.covers("1.0+cpu", "1.0"));
    }
}

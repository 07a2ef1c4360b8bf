//! Rewrites the indexes of a conda channel. Pure.
//!
//! An index may name the folders of its packages (CEP 15) and of its shards (CEP 16). Those become links, and are removed, so
//! that clients look beside the index. An index that names none stays byte for byte, and has empty links.

use std::io::{self, Read};

use memchr::memmem;
use rmpv::Value;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Map, value::RawValue};
use url::Url;

use super::{
    document::{Document, Editor},
    history::{HashedIndex, PartPaths},
    rewrite::{json, json_error, read_all},
    spool::check_size,
};
use crate::util::json::canonical;

/// The fields of `info` that name a folder, and the names of their links.
pub(super) const PACKAGES: &str = "base_url";
pub(super) const SHARDS: &str = "shards_base_url";
/// The size limits after decompression.
pub(super) const JSON_BYTES_MAX: usize = 1 << 30;
pub(super) const SHARD_INDEX_BYTES_MAX: usize = 16 << 20;
const DEPTH_MAX: usize = 32;

/// What is needed to tell whether a `repodata.json` must change.
#[derive(Deserialize)]
struct Outline {
    info: Option<Info>,
    packages: Option<IgnoredAny>,
    #[serde(rename = "packages.conda")]
    conda_packages: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Info {
    base_url: Option<String>,
}

impl Outline {
    fn base_url(self) -> Result<Option<String>, String> {
        if self.info.is_none() && self.packages.is_none() && self.conda_packages.is_none() {
            return Err("the JSON has neither `info` nor `packages`".to_owned());
        }
        Ok(self.info.and_then(|info| info.base_url))
    }
}

/// Parses `repodata.json`.
pub(super) fn plain(bytes: Vec<u8>, url: &Url) -> Result<Document, String> {
    // Channels that are made by hand use this for a platform without packages.
    if bytes.trim_ascii() == b"{}" {
        return Ok(Document::new(bytes, &[(PACKAGES, String::new())]));
    }
    match serde_json::from_slice::<Outline>(&bytes).map_err(|error| json_error(&error))?.base_url()? {
        Some(base) => Ok(Document::new(without_base_url(&bytes)?, &[(PACKAGES, folder(url, &base)?)])),
        None => Ok(Document::new(bytes, &[(PACKAGES, String::new())])),
    }
}

/// Parses `repodata.json.zst`. That takes seconds for a large channel, so a quick scan comes first.
pub(super) fn compressed(bytes: Vec<u8>, url: &Url) -> Result<Document, String> {
    if needs_no_change(decoder(&bytes)?.take(JSON_BYTES_MAX as u64)).unwrap_or(false) {
        return Ok(Document::new(bytes, &[(PACKAGES, String::new())]));
    }
    // An oversized index is refused before it is in memory.
    let size = io::copy(&mut decoder(&bytes)?.take(JSON_BYTES_MAX as u64 + 1), &mut io::sink());
    check_size(size.map_err(|error| format!("cannot decompress it: {error}"))? as usize, JSON_BYTES_MAX)?;
    let mut document = plain(read_all(decoder(&bytes)?, JSON_BYTES_MAX)?, url)?;
    document.body = compress(&document.body)?;
    Ok(document)
}

/// Parses `repodata_shards.msgpack.zst`.
pub(super) fn sharded(bytes: Vec<u8>, url: &Url) -> Result<Document, String> {
    let mut index = unpack(&bytes)?;
    let info = field(&mut index, "info").ok_or("the index has no `info`")?;
    let mut links = Vec::new();
    for name in [PACKAGES, SHARDS] {
        let base = field(info, name).map(|value| std::mem::replace(value, "".into()));
        links.push((name, folder(url, base.as_ref().and_then(Value::as_str).unwrap_or_default())?));
    }
    if links.iter().all(|(_, folder)| folder.is_empty()) {
        return Ok(Document::new(bytes, &links));
    }
    Ok(Document::new(pack(&index)?, &links))
}

/// The index of shards.
pub(super) struct Shards;

impl HashedIndex for Shards {
    fn parts(&self, path: &str, index: &[u8]) -> PartPaths {
        let folder = path.trim_end_matches(|letter| letter != '/');
        let part = |(name, hash): &(Value, Value)| {
            let hex = match hash {
                Value::Binary(bytes) => hex::encode(bytes),
                text => text.as_str()?.to_owned(),
            };
            Some((name.as_str()?.to_owned(), vec![format!("{folder}{hex}.msgpack.zst")]))
        };
        unpack(index).unwrap_or(Value::Nil)["shards"].as_map().into_iter().flatten().filter_map(part).collect()
    }

    fn is_signed(&self) -> bool {
        false
    }

    fn with_parts(&self, index: &[u8], parts: &PartPaths) -> Option<Vec<u8>> {
        let mut index = unpack(index).ok()?;
        let Value::Map(shards) = field(&mut index, "shards")? else { return None };
        for (name, hash) in shards {
            if let Some(paths) = parts.get(name.as_str()?) {
                let hex = paths.first()?.rsplit('/').next()?.split('.').next()?;
                *hash = Value::Binary(hex::decode(hex).ok()?);
            }
        }
        pack(&index).ok()
    }
}

fn unpack(bytes: &[u8]) -> Result<Value, String> {
    let packed = read_all(decoder(bytes)?, SHARD_INDEX_BYTES_MAX)?;
    let index = rmpv::decode::read_value_with_max_depth(&mut packed.as_slice(), DEPTH_MAX);
    index.map_err(|error| format!("malformed MessagePack: {error}"))
}

fn pack(index: &Value) -> Result<Vec<u8>, String> {
    let mut packed = Vec::new();
    rmpv::encode::write_value(&mut packed, index).map_err(|error| error.to_string())?;
    compress(&packed)
}

/// Returns whether the stream is complete, looks like an index, and never mentions `base_url`.
fn needs_no_change(mut json: impl Read) -> io::Result<bool> {
    const CHUNK_BYTES: u64 = 256 << 10;
    /// Longer than the names, which may span two chunks.
    const OVERLAP_BYTES: usize = 16;
    let mut window = Vec::new();
    let mut has_packages = false;
    while json.by_ref().take(CHUNK_BYTES).read_to_end(&mut window)? > 0 {
        if memmem::find(&window, PACKAGES.as_bytes()).is_some() {
            return Ok(false);
        }
        has_packages = has_packages || memmem::find(&window, b"\"packages").is_some();
        window.drain(..window.len().saturating_sub(OVERLAP_BYTES));
    }
    Ok(has_packages && window.trim_ascii_end().ends_with(b"}"))
}

fn without_base_url(bytes: &[u8]) -> Result<Vec<u8>, String> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        info: &'a RawValue,
        repodata_version: Option<&'a RawValue>,
    }
    let mut editor = Editor::new(str::from_utf8(bytes).map_err(|error| error.to_string())?);
    let Fields { info, repodata_version } = json(editor.text)?;
    let mut others: Map<_, _> = json(info.get())?;
    others.remove(PACKAGES);
    editor.replace(info.get(), canonical(serde_json::Value::Object(others)));
    // Version 2 only announces the field.
    if let Some(version) = repodata_version.filter(|version| version.get() == "2") {
        editor.replace(version.get(), "1");
    }
    Ok(editor.finish().body)
}

/// Resolves the URL of a folder, whose final slash is optional.
fn folder(index: &Url, base: &str) -> Result<String, String> {
    if base.is_empty() {
        return Ok(String::new());
    }
    let url = index.join(&format!("{}/", base.trim_end_matches('/')));
    url.map(String::from).map_err(|error| format!("invalid base URL: {error}"))
}

fn field<'v>(map: &'v mut Value, name: &str) -> Option<&'v mut Value> {
    let Value::Map(fields) = map else { return None };
    fields.iter_mut().find(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value)
}

fn decoder(bytes: &[u8]) -> Result<impl Read, String> {
    zstd::Decoder::with_buffer(bytes).map_err(|error| error.to_string())
}

fn compress(bytes: &[u8]) -> Result<Vec<u8>, String> {
    zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL).map_err(|error| error.to_string())
}

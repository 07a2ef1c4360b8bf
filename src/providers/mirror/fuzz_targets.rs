//! Fuzz targets for what mirrors read from clients and origins.

use std::time::SystemTime;

use http::{HeaderMap, HeaderValue, header};
use url::Url;

use super::{
    config::MirrorKind::{Apt, Cargo, Conda, Go, Hf, Maven, Npm, Oci, Pypi},
    document::Editor,
    escape,
    presets::{self, apt, cargo, hf, npm, pypi},
    repodata,
    rewrite::Rewrite,
    rules::CacheRule,
};
use crate::{provider::expiry, providers::origin::tokens::token_url};

pub(crate) const SAMPLES: &[&str] = &[
    "<base href=/x/><a href='a-1.whl#md5=00000000000000000000000000000000' data-core-metadata=true>a</a>",
    r#"{"files":[{"url":"a.whl","hashes":{"sha256":"00"},"provenance":"x"}],"info":1,"urls":[{"url":"a"}],"xetHash":1}"#,
    r#"{"name":"a","versions":{"1.0.0":{"dist":{"tarball":"a.tgz","integrity":"sha512-AA=="}}}}"#,
    r#"{"dl":"https://a.example/{crate}","api":"x","auth-required":true}"#,
    r#"{"name":"a","vers":"1.0.0","cksum":"00"}"#,
    "MD5Sum:\n 00000000000000000000000000000000 1 Packages",
    r#"{"name":"a","version":"1","dist":{"tarball":"/a.tgz","shasum":"00"}}"#,
    "<!-- a --><script>a<b</script><a href=a.zip?b&amp;c data-provenance='x'>",
    r#"{"info":{"base_url":"../a"},"packages":{},"repodata_version":2}"#,
    "<?xml version='1.0'?><!-- a --><metadata><a/></metadata>",
    "paths=a%2Fb&paths=c&expand=True",
    "simple/A_b/",
    "a.example/!b/@v/v1.0.0+incompatible.zip",
    "a/b/1-SNAPSHOT/b-1-20260101.000000-1.jar",
    "dists/a/main/by-hash/MD5Sum/00000000000000000000000000000000",
    "a=%7e&b=%2f%",
    "Thu, 01 Jan 2026 00:00:00 GMT",
    "@a%2fb/-/b-1.tgz",
    "v2/a/manifests/b",
    "api/models/a/b/tree/main",
    "3/a/abc",
    "Bearer realm=\"https://a.example/\",service=b",
    "max-age=5, private",
    "* max-age=1s accept=a/b",
];

pub(crate) fn read(bytes: &[u8]) {
    read_metadata(bytes);
    read_field(bytes);
}

/// Parses the bytes as each kind of metadata.
fn read_metadata(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let url = Url::parse("https://origin.example/a/").expect("valid");
    let is_json = |text: &str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let rewrites: [Rewrite; 6] =
        [pypi::rewrite_api, pypi::rewrite, npm::rewrite, cargo::read_config, cargo::list_versions, hf::rewrite];
    for rewrite in rewrites {
        let mut editor = Editor::new(&text);
        if rewrite(&mut editor, "a", &url).is_ok() {
            let body = String::from_utf8_lossy(&editor.finish().body).replace('\u{1}', "");
            assert!(!is_json(&text) || is_json(&body));
        }
    }
    apt::find(&text, "Packages");
    for (kind, path) in [(Apt, "InRelease"), (Go, "a"), (Go, "a/@latest"), (Maven, "maven-metadata.xml"), (Oci, "a")] {
        let _ = presets::of(kind).format(path).check(&url, bytes);
    }
    read_conda_index(bytes, &url);
}

/// Also tries the bytes as the `base_url` of a shard index, because the samples are text. Rewriting must be idempotent.
fn read_conda_index(bytes: &[u8], url: &Url) {
    let length = u32::try_from(bytes.len()).expect("inputs are small").to_be_bytes();
    let sharded = [b"\x81\xa4info\x81\xa8base_url\xdb", &length[..], bytes].concat();
    let compress = |bytes| zstd::bulk::compress(bytes, 1).expect("the buffer is large enough");
    for input in [bytes.to_vec(), compress(bytes), compress(&sharded)] {
        for parse in [repodata::plain, repodata::compressed, repodata::sharded] {
            if let Ok(document) = parse(input.clone(), url) {
                assert_eq!(parse(document.body.clone(), url).map(|again| again.body), Ok(document.body));
            }
        }
    }
}

/// Parses the bytes as a path, a query, a rule and a header.
fn read_field(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let query = escape::normalize_query(&text);
    assert_eq!(escape::normalize_query(&query), query);
    let _ = hf::path_queries(bytes);
    let _ = text.parse::<CacheRule>();
    if let Ok(requested) = escape::from_url(&text) {
        assert!(escape::is_canonical(&requested));
        for preset in [Apt, Cargo, Conda, Go, Hf, Maven, Npm, Oci, Pypi].map(presets::of) {
            let path = preset.resolve(&requested).unwrap_or_else(|| requested.clone());
            assert!(preset.package(&path).is_none_or(|package| path.starts_with(package)));
            let _ = (preset.lifetime(&path), preset.format(&path), preset.variant(&path, &text));
        }
    }
    if let Ok(value) = HeaderValue::from_bytes(bytes) {
        let names = [header::WWW_AUTHENTICATE, header::CACHE_CONTROL, header::EXPIRES, header::AGE];
        let mut headers: HeaderMap = names.map(|name| (name, value.clone())).into_iter().collect();
        token_url(&headers, "scope");
        expiry::record(&mut headers, &[], SystemTime::UNIX_EPOCH);
        expiry::publish(&mut headers);
    }
}

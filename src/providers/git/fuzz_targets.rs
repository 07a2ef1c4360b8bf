//! Fuzz targets for the parsers of input from clients, origins and git.

use http::Request;

use super::{
    origin::templates::Origins,
    path::key_of,
    protocol::{
        advertisement::AdvertisementParser,
        cgi,
        listing::ListingBuilder,
        packets::{Command, first},
        plan::Plan,
        ref_filter::RefFilter,
        references::References,
    },
};
use crate::provider::Scope;

/// Parses a CGI response head, a listing or an advertisement.
pub(crate) fn read_answer(bytes: &[u8]) {
    if let Ok(Some((_, length))) = cgi::parse_head(bytes) {
        assert!(length <= bytes.len());
    }
    let all = Scope::all();
    let filter = RefFilter::default();
    let mut listing = ListingBuilder::new(&all, Some(&filter));
    listing.push(bytes);
    let advertisement = [b"001e# service=git-upload-pack\n0000", bytes].concat();
    let _ = AdvertisementParser::default().push(&advertisement, |line| {
        listing.push(line);
    });
    let stored = References::new(None, bytes.to_vec().into());
    stored.edited(&Plan::copy(&stored, &listing.finish()).edits).digest();
}

/// Parses the body of a client's request.
pub(crate) fn read_request(bytes: &[u8]) {
    let mut rest = bytes;
    while let Some((_, after)) = first(rest) {
        assert!(after.len() < rest.len());
        rest = after;
    }
    for encoding in [None, Some("gzip")] {
        let request =
            encoding.into_iter().fold(Request::builder(), |head, value| head.header("content-encoding", value));
        let (head, ()) = request.body(()).expect("a valid head").into_parts();
        let _ = Command::name_in(&head, bytes);
        if let Some(command) = Command::read(&head, bytes) {
            let _ = (command.begins_with_pack(), command.values("want").count());
        }
    }
}

/// Parses a request path.
pub(crate) fn read_path(path: &str) {
    for template in ["https://{key}.git", "https://git.example/{key}"] {
        let template = Origins::parse(template, &[], false).expect("a valid template");
        if let Ok(key) = key_of(path, &template) {
            assert_eq!(key_of(&format!("/{key}"), &template).as_ref(), Ok(&key), "a key names itself");
        }
    }
}

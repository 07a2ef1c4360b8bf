//! Finds the start tags of a generated index page, as slices of its text. Pure.
//!
//! This is the tag and attribute syntax of HTML, without its error recovery.

use std::borrow::Cow;

pub(super) struct Tag<'a> {
    /// All from `<` to `>`.
    pub(super) source: &'a str,
    pub(super) name: &'a str,
    attributes: Vec<Attribute<'a>>,
}

pub(super) struct Attribute<'a> {
    /// The whole `name="value"`.
    pub(super) source: &'a str,
    name: &'a str,
    value: &'a str,
}

impl<'a> Tag<'a> {
    pub(super) fn attribute(&self, name: &str) -> Option<&Attribute<'a>> {
        self.attributes.iter().find(|attribute| attribute.name.eq_ignore_ascii_case(name))
    }
}

impl Attribute<'_> {
    /// Returns the value with character references resolved. One with a bare `&` has not been escaped at all.
    pub(super) fn value(&self) -> Cow<'_, str> {
        // Plain `unescape` knows more entities with the feature `quick-xml/escape-html`.
        quick_xml::escape::unescape_with(self.value, quick_xml::escape::resolve_xml_entity)
            .unwrap_or(Cow::Borrowed(self.value))
    }
}

/// Calls `visit` with each start tag outside comments and scripts.
pub(super) fn visit_tags<'a>(mut text: &'a str, mut visit: impl FnMut(Tag<'a>)) -> Result<(), &'static str> {
    while let Some((_, rest)) = text.split_once('<') {
        let start = &text[text.len() - rest.len() - 1..];
        text = rest;
        if let Some(comment) = rest.strip_prefix("!--") {
            text = comment.split_once("-->").ok_or("the page ends inside a comment")?.1;
        } else if rest.starts_with(|first: char| first.is_ascii_alphabetic()) {
            let (tag, rest) = tag(start).ok_or("the page ends inside a tag")?;
            let script_end = if tag.name == "script" { rest.find("</script").unwrap_or(rest.len()) } else { 0 };
            text = &rest[script_end..];
            visit(tag);
        }
    }
    Ok(())
}

fn tag(text: &str) -> Option<(Tag<'_>, &str)> {
    let (name, mut rest) = word(&text[1..], "/>")?;
    let mut attributes = Vec::new();
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == '/');
        if let Some(after) = rest.strip_prefix('>') {
            return Some((Tag { source: &text[..text.len() - after.len()], name, attributes }, after));
        }
        let attribute = attribute(rest)?;
        rest = &rest[attribute.source.len()..];
        attributes.push(attribute);
    }
}

fn attribute(text: &str) -> Option<Attribute<'_>> {
    let (name, rest) = word(text, "/>=")?;
    let (value, rest) = match rest.trim_ascii_start().strip_prefix('=').map(str::trim_ascii_start) {
        Some(quoted) if quoted.starts_with(['"', '\'']) => quoted[1..].split_once(&quoted[..1])?,
        Some(bare) => word(bare, ">")?,
        None => ("", rest),
    };
    Some(Attribute { source: &text[..text.len() - rest.len()], name, value })
}

/// Splits `text` before its first whitespace or delimiter.
fn word<'a>(text: &'a str, delimiters: &str) -> Option<(&'a str, &'a str)> {
    text.find(|c: char| c.is_ascii_whitespace() || delimiters.contains(c)).map(|end| text.split_at(end))
}

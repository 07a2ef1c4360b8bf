//! Maven artifacts. A refused version is dropped from the metadata, but its POM is needed to resolve a conflict against it.

use quick_xml::{Reader, events::Event};

use super::scheme::{IndexFormat, Refused, Release, Versions};
use crate::{provider::digest::Hasher, providers::mirror::document::Editor};

const METADATA: &str = "maven-metadata.xml";

pub(in crate::providers::mirror) struct Maven;

impl Versions for Maven {
    fn version<'f>(&self, _package: &str, file: &'f str) -> Option<&'f str> {
        Some(file.split_once('/')?.0)
    }

    fn is_descriptor(&self, file: &str) -> bool {
        let described = without_checksum(file);
        described.ends_with(".pom") || described.ends_with(".module") || described.ends_with(METADATA)
    }

    fn is_metadata(&self, file: &str) -> bool {
        self.is_descriptor(file) || without_checksum(file) != file
    }

    fn is_version(&self, text: &str) -> bool {
        !text.is_empty() && !text.contains(['[', '(', ',']) && !text.ends_with('+')
    }

    /// Reads `GROUP/ARTIFACT`, and `GROUP:ARTIFACT[:TYPE[:CLASSIFIER]][:VERSION[:SCOPE]]`.
    fn meanings(&self, typed: &str) -> Vec<String> {
        let mut parts = Vec::from_iter(typed.split(':'));
        parts.pop_if(|scope| {
            typed.matches(':').count() > 3 && ["compile", "provided", "runtime", "system", "test"].contains(scope)
        });
        if let Some((group, artifact)) = parts[0].rsplit_once('/') {
            parts.splice(..1, [group, artifact]);
        }
        let folder = |group: &str| if group.contains('/') { group.to_owned() } else { group.replace('.', "/") };
        vec![match parts[..] {
            [group, artifact] => format!("{}/{artifact}", folder(group)),
            [group, artifact, .., version] => format!("{}/{artifact}@{version}", folder(group)),
            _ => typed.to_owned(),
        }]
    }

    fn index(&self) -> Option<&dyn IndexFormat> {
        Some(self)
    }
}

fn without_checksum(file: &str) -> &str {
    [".md5", ".sha1", ".sha256", ".sha512", ".asc"].iter().fold(file, |file, ending| file.trim_end_matches(ending))
}

impl IndexFormat for Maven {
    fn is_index(&self, _package: &str, file: &str) -> bool {
        file == METADATA
    }

    fn source_of(&self, _package: &str, file: &str) -> Option<&'static str> {
        hasher(file).map(|_| METADATA)
    }

    fn derive(&self, index: &[u8], file: &str) -> Option<String> {
        let mut hasher = hasher(file)?;
        hasher.update(index);
        Some(hasher.finish())
    }

    fn list(&self, text: &str, _package: &str) -> Result<Vec<Release>, String> {
        Ok(elements(text, "version").iter().map(|element| Release::named(element.text)).collect())
    }

    fn filter(&self, editor: &mut Editor<'_>, _package: &str, refused: &Refused) -> Result<(), String> {
        let listed = elements(editor.text, "version");
        for name in ["version", "latest", "release"] {
            for element in elements(editor.text, name).iter().filter(|it| refused.contains_key(it.text)) {
                // Versions are listed in the order of their publication.
                let mut earlier = listed.iter().rev().map(|it| it.text).skip_while(|version| *version != element.text);
                let successor = earlier.find(|version| {
                    !refused.contains_key(*version) && (name == "latest" || !version.ends_with("SNAPSHOT"))
                });
                match successor.filter(|_| name != "version") {
                    Some(version) => editor.replace(element.text, version),
                    None => editor.replace(element.source, ""),
                }
            }
        }
        Ok(())
    }
}

fn hasher(file: &str) -> Option<Hasher> {
    Hasher::new(file.strip_prefix(METADATA)?.strip_prefix('.')?)
}

struct Element<'a> {
    source: &'a str,
    text: &'a str,
}

/// Returns the elements with this name that contain only text.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<Element<'a>> {
    let xml = xml.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(xml);
    let mut found = Vec::new();
    let mut start_tag = None;
    loop {
        let begin = reader.buffer_position() as usize;
        let event = reader.read_event();
        let end = reader.buffer_position() as usize;
        match event {
            Ok(Event::Start(tag)) => start_tag = (tag.local_name().as_ref() == name).then_some(begin..end),
            Ok(Event::End(_)) => found.extend(start_tag.take().and_then(|tag| {
                Some(Element { source: xml.get(tag.start..end)?, text: xml.get(tag.end..begin)?.trim() })
            })),
            Ok(Event::Eof) | Err(_) => return found,
            Ok(_) => {}
        }
    }
}

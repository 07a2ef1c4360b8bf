//! Parses the output of `git ls-remote --symref`, and serves it as an `ls-refs` response (gitprotocol-v2(5)). Pure.

use std::collections::BTreeMap;

use super::packets::{Command, FLUSH, packet};

/// Bounds the cost of filtering. With more prefixes a client gets all references, which the protocol allows.
const PREFIXES_MAX: usize = 64;
/// A response chunk ends at this size, or after this many references were examined.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_REFERENCES: usize = 4_096;

/// The hash algorithm of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    Sha1,
    Sha256,
}

impl Format {
    /// Returns git's name for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sha1 => "sha1",
            Self::Sha256 => "sha256",
        }
    }

    /// Returns the format of a full object id.
    pub(crate) fn of(id: &str) -> Option<Self> {
        let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
        match id.len() {
            40 if is_hex => Some(Self::Sha1),
            64 if is_hex => Some(Self::Sha256),
            _ => None,
        }
    }
}

/// All references of a repository, `HEAD` among them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct References {
    pub(crate) format: Format,
    references: Vec<Reference>,
}

#[derive(Debug, PartialEq, Eq)]
struct Reference {
    name: String,
    id: String,
    /// The target of a symbolic reference.
    target: Option<String>,
    /// The object of an annotated tag.
    peeled: Option<String>,
}

impl References {
    /// Parses git's output. Returns `None` if it is invalid or HEAD is unborn, because git does not print the target
    /// then.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mut references, mut targets) = (Vec::<Reference>::new(), BTreeMap::new());
        for line in text.lines() {
            let (value, name) = line.split_once('\t')?;
            if let Some(target) = value.strip_prefix("ref: ") {
                targets.insert(name, target);
                continue;
            }
            Format::of(value)?;
            match name.strip_suffix("^{}") {
                Some(tag) => references.last_mut().filter(|last| last.name == tag)?.peeled = Some(value.to_owned()),
                None => {
                    let target = targets.get(name).map(|target| (*target).to_owned());
                    let (name, id) = (name.to_owned(), value.to_owned());
                    references.push(Reference { name, id, target, peeled: None });
                }
            }
        }
        let format = Format::of(&references.iter().find(|reference| reference.name == "HEAD")?.id)?;
        references.iter().all(|reference| Format::of(&reference.id) == Some(format)).then_some(())?;
        Some(Self { format, references })
    }

    /// Returns the header of a bundle with these references (gitformat-bundle(5)).
    pub(crate) fn bundle_header(&self) -> String {
        let version = match self.format {
            Format::Sha1 => "# v2 git bundle\n",
            Format::Sha256 => "# v3 git bundle\n@object-format=sha256\n",
        };
        let references = self.references.iter().map(|reference| format!("{} {}\n", reference.id, reference.name));
        std::iter::once(version.to_owned()).chain(references).chain(["\n".to_owned()]).collect()
    }

    /// Returns the next, possibly empty, chunk of an `ls-refs` response, or `None` at its end.
    pub(crate) fn chunk(&self, cursor: &mut LsRefsCursor) -> Option<Vec<u8>> {
        let rest = self.references.get(cursor.next?..).unwrap_or_default();
        let mut chunk = Vec::new();
        for (number, reference) in rest.iter().enumerate() {
            if number >= CHUNK_REFERENCES || chunk.len() >= CHUNK_BYTES {
                cursor.next = cursor.next.map(|next| next + number);
                return Some(chunk);
            }
            cursor.append(reference, &mut chunk);
        }
        cursor.next = None;
        chunk.extend_from_slice(FLUSH);
        Some(chunk)
    }
}

/// The options and position of an `ls-refs` response.
#[derive(Debug)]
pub(crate) struct LsRefsCursor {
    /// Empty for all references.
    prefixes: Vec<String>,
    symrefs: bool,
    peel: bool,
    next: Option<usize>,
}

impl LsRefsCursor {
    /// Starts the response to `command`.
    pub(crate) fn to(command: &Command) -> Self {
        let prefixes: Vec<String> = command.values("ref-prefix").take(PREFIXES_MAX + 1).map(str::to_owned).collect();
        let prefixes = if prefixes.len() > PREFIXES_MAX { Vec::new() } else { prefixes };
        Self { prefixes, symrefs: command.has("symrefs"), peel: command.has("peel"), next: Some(0) }
    }

    fn append(&self, Reference { name, id, target, peeled }: &Reference, chunk: &mut Vec<u8>) {
        if !self.prefixes.is_empty() && !self.prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            return;
        }
        let target = target.as_ref().filter(|_| self.symrefs).map(|target| format!(" symref-target:{target}"));
        let peeled = peeled.as_ref().filter(|_| self.peel).map(|peeled| format!(" peeled:{peeled}"));
        let line = format!("{id} {name}{}{}\n", target.unwrap_or_default(), peeled.unwrap_or_default());
        chunk.extend(packet(line.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "0123456789012345678901234567890123456789";
    const B: &str = "abcdefabcdefabcdefabcdefabcdefabcdefabcd";

    fn advertised(arguments: &[&str]) -> String {
        let text = format!(
            "ref: refs/heads/main\tHEAD\n{A}\tHEAD\n{A}\trefs/heads/main\n{B}\trefs/tags/v1\n{A}\trefs/tags/v1^{{}}\n"
        );
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let mut cursor = LsRefsCursor::to(&Command { name: "ls-refs".to_owned(), arguments });
        let references = References::parse(&text).unwrap();
        String::from_utf8(std::iter::from_fn(|| references.chunk(&mut cursor)).flatten().collect()).unwrap()
    }

    #[test]
    fn a_long_response_comes_in_pieces_and_each_piece_is_limited_work() {
        let lines: String = (0..10_000).map(|number| format!("{A}\trefs/heads/{number:05}\n")).collect();
        let references = References::parse(&format!("{A}\tHEAD\n{lines}")).unwrap();
        let chunks = |arguments: Vec<String>| {
            let mut cursor = LsRefsCursor::to(&Command { name: "ls-refs".to_owned(), arguments });
            std::iter::from_fn(|| references.chunk(&mut cursor)).collect::<Vec<_>>()
        };
        let all = chunks(Vec::new());
        assert!(all.len() > 8 && all.iter().all(|chunk| chunk.len() < CHUNK_BYTES + 1_000), "{}", all.len());
        assert_eq!(all.concat().len(), "0032".len() + 46 + 10_000 * 0x3e + FLUSH.len());
        let prefixes = |count: usize| (0..count).map(|number| format!("ref-prefix x{number}")).collect();
        let few = chunks(prefixes(PREFIXES_MAX));
        assert_eq!((few.len(), few.concat()), (3, FLUSH.to_vec()), "references that are left out count as work too");
        assert_eq!(chunks(prefixes(PREFIXES_MAX + 1)), all, "too many to compare each with each");
    }

    #[test]
    fn a_client_gets_the_references_that_it_asks_for() {
        assert_eq!(
            advertised(&["peel", "symrefs", "unborn"]),
            format!(
                "0050{A} HEAD symref-target:refs/heads/main\n003d{A} refs/heads/main\n006a{B} refs/tags/v1 peeled:{A}\n0000"
            )
        );
        assert_eq!(advertised(&["ref-prefix refs/heads/", "ref-prefix x"]), format!("003d{A} refs/heads/main\n0000"));
        assert_eq!(
            advertised(&["ref-prefix HEAD", "ref-prefix refs/tags/"]),
            format!("0032{A} HEAD\n003a{B} refs/tags/v1\n0000")
        );
    }

    #[test]
    fn an_incomplete_list_of_references_is_not_used() {
        let long = "0".repeat(64);
        for text in [
            String::new(),
            format!("{A}\trefs/heads/main\n"),
            "rubbish".to_owned(),
            "x\tHEAD\n".to_owned(),
            format!("{A}\tHEAD\n{long}\trefs/heads/main\n"),
            format!("{A}\tHEAD\n{A}\trefs/tags/v1^{{}}\n"),
        ] {
            assert_eq!(References::parse(&text), None, "{text}");
        }
        assert_eq!(References::parse(&format!("{long}\tHEAD\n")).unwrap().format, Format::Sha256);
    }
}

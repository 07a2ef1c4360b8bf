//! Parses one line of a rules file.
//!
//! Names and keys may contain almost any character, so a typo is often valid syntax that grants nothing. Such text keeps
//! its literal meaning and gets a warning, because a guess could grant too much. Quotes suppress the warning.

use super::right::Permission;
use crate::{
    key::Key,
    syntax::lines::{ParseError, Word},
};

/// Matches all clients, including anonymous ones.
pub(super) const ANYONE: &str = "anyone";
/// Matches all keys.
const ALL: &str = "*";
const EXPECTED: &str = "expected WHO RIGHTS KEYS, such as `alice read docs/*`, or @GROUP = MEMBERS";

pub(super) enum Statement<'w> {
    Group { name: &'w str, members: &'w [Word] },
    Grant { who: &'w [Word], rights: Vec<Permission>, keys: Vec<&'w Word> },
}

/// Parses the words of a line. Returns `None` if it has no effect.
pub(super) fn parse<'w>(
    words: &'w [Word],
    warnings: &mut Vec<ParseError>,
) -> Result<Option<Statement<'w>>, ParseError> {
    match words {
        [] => Ok(None),
        [group, equals, members @ ..] if equals.text == "=" => {
            let name = group.text.strip_prefix('@').filter(|name| !name.is_empty());
            let name = name.ok_or_else(|| group.error("a group name begins with @"))?;
            warnings.extend(members.iter().filter_map(lint_member));
            Ok(Some(Statement::Group { name, members }))
        }
        [whole] if whole.is_quoted => {
            warnings.push(whole.error(format!("the whole line is quoted; {EXPECTED}")));
            Ok(None)
        }
        [.., last] => {
            let (who, rest) = split_list(words, |next| rights_of(next).is_err());
            let (rights, keys) = split_list(rest, |next| rights_of(next).is_ok());
            if keys.is_empty() {
                return Err(last.error(EXPECTED));
            }
            let rights = rights.iter().map(rights_of).collect::<Result<Vec<_>, _>>()?.concat();
            if let Some(anyone) = who.iter().find(|word| word.text == ANYONE && rights.contains(&Permission::Deny)) {
                return Err(anyone.error(
                    "`deny` is the right to run `datad-gossip deny`, and needs a login; rules only grant rights",
                ));
            }
            warnings.extend(who.iter().filter_map(lint_subject));
            let keys = valid_keys(keys, &rights, warnings)?;
            Ok(Some(Statement::Grant { who, rights, keys }))
        }
    }
}

/// Splits off the first word, and the items that follow it after commas.
fn split_list(words: &[Word], is_item: impl Fn(&Word) -> bool) -> (&[Word], &[Word]) {
    let more = words.windows(2).take_while(|pair| pair[0].has_comma && is_item(&pair[1])).count();
    words.split_at(words.len().min(1 + more))
}

fn rights_of(word: &Word) -> Result<Vec<Permission>, ParseError> {
    let parse = |name: &str| {
        Permission::all().find(|right| right.name().eq_ignore_ascii_case(name.trim())).ok_or_else(|| {
            word.error(format!(
                "`{name}` is not a right; expected one of: {}",
                Vec::from_iter(Permission::all().map(Permission::name)).join(", ")
            ))
        })
    };
    word.text.split(',').map(parse).collect()
}

fn valid_keys<'w>(
    keys: &'w [Word],
    rights: &[Permission],
    warnings: &mut Vec<ParseError>,
) -> Result<Vec<&'w Word>, ParseError> {
    let mut valid = Vec::new();
    for key in keys {
        if let Some(right) = rights.iter().find(|right| right.is_about_the_cluster() && key.text != ALL) {
            let name = right.name();
            return Err(key.error(format!("`{name}` applies to the whole cluster, so its key pattern must be `{ALL}`")));
        }
        let problem = match key.text.strip_suffix('/') {
            Some(folder) => Some(format!("a key cannot end with a slash; to match a folder, write {folder}/*")),
            None => Key::new(&key.text).err().map(|error| error.to_string()),
        };
        match problem {
            // Releases up to 0.2.0 accept these, so the file must still load.
            Some(problem) if key.is_quoted || key.has_comma => warnings.push(key.error(problem)),
            Some(problem) => return Err(key.error(problem)),
            None => {
                warnings.extend(lint_key(key));
                valid.push(key);
            }
        }
    }
    Ok(valid)
}

fn lint_key(key: &Word) -> Option<ParseError> {
    let advice = match key.text.as_str() {
        _ if rights_of(key).is_ok() => "join rights with commas, as in `read,update`",
        text if text.starts_with('!') => "rules cannot exclude keys",
        text if text.starts_with('^') || text.contains(['{', '[']) => "the only wildcards are `*` and `?`",
        text => stray_punctuation(text)?,
    };
    warning(key, "key", advice)
}

fn lint_member(member: &Word) -> Option<ParseError> {
    if member.text.starts_with('@') || member.text == ANYONE {
        return warning(member, "name", "a group cannot contain another group");
    }
    lint_subject(member)
}

fn lint_subject(subject: &Word) -> Option<ParseError> {
    let advice = match subject.text.as_str() {
        text if text != ANYONE && text.eq_ignore_ascii_case(ANYONE) => "write `anyone` in lower case",
        // A distinguished name, such as `CN=alice,O=example`.
        text if text.contains('=') => return None,
        text => stray_punctuation(text)?,
    };
    warning(subject, "name", advice)
}

fn stray_punctuation(text: &str) -> Option<&'static str> {
    if text.contains([',', ';']) {
        Some("separate items with a comma and a space")
    } else if text.contains("*#") {
        Some("put a space before a comment")
    } else {
        (text.trim_matches(['"', '\'', '`', '[', ']', ':']) != text).then_some("remove the punctuation around it")
    }
}

fn warning(word: &Word, kind: &str, advice: &str) -> Option<ParseError> {
    let message =
        format!("`{}` is read as one literal {kind}; {advice} (if it is meant literally, quote it)", word.text);
    (!word.is_quoted).then(|| word.error(message))
}

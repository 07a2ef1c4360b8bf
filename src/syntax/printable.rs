//! Makes an application's text safe to show.

use std::fmt::Write;

/// Escapes the characters that could control a terminal or reorder a line, as JSON does. So JSON on one line stays the same value.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || changes_layout(character) {
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Returns whether `character` is a line separator, or changes the direction of text.
fn changes_layout(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns up to `characters_max` characters of `text`, with an ellipsis if it has more.
#[must_use]
pub fn shortened(text: &str, characters_max: usize) -> String {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_json_is_the_same_value() {
        let text = "é <b> \u{1b}[31m \u{9b} \u{7f} \u{202e}\n";
        let shown = printable(&serde_json::to_string(text).unwrap());
        assert_eq!(shown, r#""é <b> \u001b[31m \u009b \u007f \u202e\n""#);
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!([shortened("äöü", 2), shortened("äöü", 3)], ["äö…", "äöü"]);
    }
}

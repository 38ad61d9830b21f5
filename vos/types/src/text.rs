//! Shows untrusted text as text, so that a name cannot command a terminal, forge a line or reorder its neighbours.
//!
//! A backslash stays as it is. Harmless names therefore look as they were typed, and escaping twice changes nothing.

use std::{borrow::Cow, fmt::Write};

/// Whether a terminal or viewer acts on the character instead of showing it.
///
/// These are the C0 and C1 controls, DEL, the line and paragraph separators, and the bidirectional controls.
/// Joiners are not among them, because Persian words and emoji need joiners.
pub fn is_command(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text on one line, with escapes such as `\n`, `\x1b` and `\u{202e}` for its commands.
pub fn escape(text: &str) -> Cow<'_, str> {
    replace(text, is_command, write_escape)
}

/// As [`escape`], but line feeds stay. For text that the program has laid out in lines.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    replace(text, |character| character != '\n' && is_command(character), write_escape)
}

/// As [`escape`], for a name that may not be UTF-8. An invalid byte is shown as `\xff`.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.map(|chunk| format!("{}{}", escape(chunk.valid()), chunk.invalid().escape_ascii())).collect()
}

/// Serialized JSON with `\u` escapes for the commands that JSON allows in strings. It parses to the same value.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    // A serializer has escaped the C0 controls in strings. Those that remain are the layout.
    replace(
        json,
        |character| character >= ' ' && is_command(character),
        |text, character| write!(text, "\\u{:04x}", u32::from(character)),
    )
}

fn write_escape(text: &mut String, character: char) -> std::fmt::Result {
    match u8::try_from(character) {
        Ok(byte) if byte.is_ascii() => write!(text, "{}", byte.escape_ascii()),
        _ => write!(text, "{}", character.escape_unicode()),
    }
}

fn replace(
    text: &str,
    is_replaced: impl Fn(char) -> bool,
    write: impl Fn(&mut String, char) -> std::fmt::Result,
) -> Cow<'_, str> {
    if !text.contains(&is_replaced) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_replaced(character) {
            write(&mut shown, character).expect("a string takes any text");
        } else {
            shown.push(character);
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_become_text_and_words_stay() {
        assert_eq!(escape("a\x1b[2J\r\n\t\x7f\u{9b}\u{202e}"), r"a\x1b[2J\r\n\t\x7f\u{9b}\u{202e}");
        assert_eq!(escape_lines("a\r\nb\u{2028}"), "a\\r\nb\\u{2028}");
        assert_eq!(escape_bytes(b"\xc3\xa4\xff\x07"), r"ä\xff\x07");
        assert_eq!(escape_json("[\n \"\x7f\u{9b}\u{2066}\"\n]"), "[\n \"\\u007f\\u009b\\u2066\"\n]");
        for harmless in ["längst 'a' \"b\"", r"C:\data", "می\u{200c}خواهم", "数据"] {
            assert_eq!(escape(harmless), harmless);
        }
    }

    #[test]
    fn no_command_survives() {
        let all: String = ('\0'..='\u{3000}').collect();
        let shown = escape(&all);
        assert!(!shown.contains(is_command));
        assert_eq!(escape(&shown), shown);
    }
}

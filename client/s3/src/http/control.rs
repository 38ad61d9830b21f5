//! Control characters of keys in XML. S3 writes them as references. `s3s` refuses them, so they pass it masked.

use s3s::HttpResponse;

/// Precedes a masked character. No XML may have it.
const MASK: char = '\u{ffff}';
/// Added to the number of a masked control character.
const SHIFT: u8 = b'@';
/// Stands for [`MASK`] itself.
const ITSELF: char = '~';

/// A parser would turn a carriage return into a line feed.
fn needs_reference(c: char) -> bool {
    c < ' ' && !matches!(c, '\t' | '\n')
}

/// A key as `s3s` takes it for an answer.
pub fn masked(key: &str) -> String {
    let mut text = String::with_capacity(key.len());
    for c in key.chars() {
        match c {
            MASK => text.extend([MASK, ITSELF]),
            c if needs_reference(c) => text.extend([MASK, char::from(c as u8 + SHIFT)]),
            c => text.push(c),
        }
    }
    text
}

/// Writes the control characters of an answer as references, masked or not.
pub fn escaped(response: HttpResponse) -> HttpResponse {
    let Some(xml) = response.body().bytes() else { return response };
    let is_due = |xml: &&str| xml.contains(|c| c == MASK || needs_reference(c));
    let Some(xml) = str::from_utf8(&xml).ok().filter(is_due) else { return response };
    let (mut text, mut rest) = (String::with_capacity(xml.len()), xml.chars().peekable());
    while let Some(c) = rest.next() {
        let c = match rest.next_if(|next| c == MASK && matches!(*next, '@'..='_' | ITSELF)) {
            None | Some(ITSELF) => c,
            Some(shifted) => char::from(shifted as u8 - SHIFT),
        };
        match needs_reference(c) {
            true => text.push_str(&format!("&#{};", u32::from(c))),
            false => text.push(c),
        }
    }
    response.map(|_| text.into())
}

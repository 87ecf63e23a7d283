//! Keeps text that others wrote from acting as anything else. Pure.

/// Spells out what XML forbids, what controls a terminal, and what reorders the text around it.
pub fn visible(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        let is_bidi = matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_control = letter.is_control() && !matches!(letter, '\n' | '\t');
        if is_bidi || is_control || matches!(letter, '\u{fffe}' | '\u{ffff}') {
            shown.extend(letter.escape_unicode());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Quotes a word for the shell.
pub fn quoted(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

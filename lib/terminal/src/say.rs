//! Messages for people, on standard error. They end up in logs, so they never contain the secret of an API key.

use std::borrow::Cow;
use std::fmt::Arguments;
use std::io::Write;
use types::KeyId;
use types::access::{Bearer, Token};

/// Like `eprintln!`, which panics if standard error is closed: a sandbox must outlive `2>&1 | head`.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => { $crate::say::line(format_args!($($words)*)) };
}

pub fn line(words: Arguments<'_>) {
    let words = words.to_string();
    let _ = writeln!(std::io::stderr(), "{}", without_secrets(&words));
}

/// Shortens what was typed, where an error repeats it before it names the cause.
pub fn without_long_words(text: &str) -> String {
    const LETTERS_MAX: usize = 200;
    let short = |word: &str| match word.char_indices().nth(LETTERS_MAX) {
        Some((at, _)) => format!("{}\u{2026}{}", &word[..at], &word[word.trim_end().len()..]),
        None => word.to_owned(),
    };
    text.split_inclusive(char::is_whitespace).map(short).collect()
}

/// Cuts the secrets off API keys and tokens. Errors repeat what was typed, which may be a whole key in the wrong place, or most of
/// one.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    for prefix in [Token::PREFIX, Bearer::PREFIX] {
        let Some((before, token)) = text.split_once(prefix) else { continue };
        let after =
            token.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter));
        let cut = if after.len() < token.len() { "\u{2026}" } else { "" };
        return format!("{}{prefix}{cut}{}", without_secrets(before), without_secrets(after)).into();
    }
    let mut kept = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(KEY) {
        let (before, key) = rest.split_at(at);
        let end =
            key.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(key.len());
        let (key, after) = key.split_at(end);
        kept += before;
        // The name of something else may contain the same letters, such as `network_`.
        let is_key = !before.ends_with(|letter: char| letter.is_ascii_alphanumeric() || letter == '_');
        match key.split_at_checked(KEY.len() + ID_CHARS) {
            Some((id, secret)) if is_key && !secret.is_empty() => {
                let is_id = id[KEY.len()..].parse::<KeyId>().is_ok();
                kept += if is_id { id } else { KEY };
                kept += "\u{2026}";
            }
            _ => kept += key,
        }
        rest = after;
    }
    if kept.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(kept + rest) }
}

const KEY: &str = "rk_";
/// The length of a key's id, which is no secret.
const ID_CHARS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use types::ApiKey;

    #[test]
    fn no_message_contains_the_secret_of_a_key() {
        let key = ApiKey::from_random([3; 10], [9; 32]);
        let (whole, id) = (key.reveal(), format!("rk_{}", key.id()));
        let upper = whole.to_uppercase().replacen("RK_", "rk_", 1);
        for (given, shown) in [
            (whole.clone(), format!("{id}…")),
            (whole[..whole.len() - 1].to_owned(), format!("{id}…")),
            (whole.replacen(&id, &format!("{id}_"), 1), format!("{id}…")),
            (upper, "rk_…".to_owned()),
            (id.clone(), id.clone()),
            ("network_region_of_the_first_voter".to_owned(), "network_region_of_the_first_voter".to_owned()),
        ] {
            let message = without_secrets(&format!("invalid value '{given}' for '{given}'")).into_owned();
            assert_eq!(message, format!("invalid value '{shown}' for '{shown}'"));
        }
        assert_eq!(without_secrets("value 'rhj1_abc2' for VOTER"), "value 'rhj1_…' for VOTER");
        assert_eq!(without_secrets("'rha1_my-shop_abc2'"), "'rha1_…'");
        assert!(matches!(without_secrets("no key"), Cow::Borrowed("no key")));
    }
}

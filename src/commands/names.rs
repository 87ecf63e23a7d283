//! Lists of names in options.

use std::borrow::Borrow;

/// `None` if the list is just this word, such as `all`.
pub fn unless<T: Borrow<str>>(word: &str, names: Vec<T>) -> Option<Vec<T>> {
    let is_word = matches!(&names[..], [only] if only.borrow() == word);
    (!is_word).then_some(names)
}

/// As an option takes it; `word` stands for an absent or empty list.
pub fn render<T: Borrow<str>>(word: &str, names: Option<&[T]>) -> String {
    names.filter(|names| !names.is_empty()).map_or_else(|| word.to_owned(), |names| names.join(","))
}

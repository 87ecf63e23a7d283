//! What of a configuration may be printed. Values are never quoted, except for names and addresses, and keys end up in
//! those by mistake: `api_key: os.environ/sk-…`, or `{api_key:sk-…}` without its space.

/// Whether a word in it begins as the keys of providers and of LiteLLM do. Users choose LiteLLM's, so those may be short.
pub(crate) fn has_key_prefix(text: &str) -> bool {
    let is_from_provider = |word: &str| KEY_PREFIXES.iter().any(|it| word.starts_with(it)) && is_random(word);
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
    words.any(|word| word.starts_with("sk-") || is_from_provider(word))
}

/// The same, or any part of it looks random. Names of models are not judged by this, since paths of weights contain
/// digests.
pub(crate) fn looks_like_key(text: &str) -> bool {
    has_key_prefix(text) || is_random(text)
}

/// The key of a mapping.
pub(crate) fn shown_key(key: &str) -> String {
    let is_plain = key.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./* ".contains(letter));
    if is_plain { shown_name(key) } else { HIDDEN.to_owned() }
}

/// The name of a model or a provider.
pub(crate) fn shown_name(name: &str) -> String {
    if looks_like_key(name) || name.contains("://") || name.len() > NAME_BYTES_MAX {
        return HIDDEN.to_owned();
    }
    printable(name)
}

/// Escapes line breaks, and characters that control a terminal or the direction of text.
pub(crate) fn printable(text: &str) -> String {
    text.escape_debug().to_string()
}

fn is_random(text: &str) -> bool {
    let mut runs = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    runs.any(|run| run.len() >= RANDOM_LETTERS_MIN)
}

const KEY_PREFIXES: [&str; 9] = ["sk_", "rk_", "gsk_", "hf_", "nvapi-", "pplx-", "xai-", "AIza", "AKIA"];
/// Minimum length of a run that counts as random. The words in names are shorter, and few keys are.
const RANDOM_LETTERS_MIN: usize = 20;
const NAME_BYTES_MAX: usize = 128;
const HIDDEN: &str = "…";

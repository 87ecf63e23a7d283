//! Chooses the files that belong to a version with a stock engine. Pure.

use types::Engine;
use types::intent::Version;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSelection {
    #[error("no file matches `--include {0}`")]
    NoMatch(String),
    #[error("it has no files for {0}")]
    Empty(Engine),
    #[error("{0:?} is not the path of a file inside a directory")]
    Name(String),
    #[error("it has {0} files, and a version has at most {max}; choose some with `--include`", max = Version::FILES_MAX)]
    TooMany(usize),
}

/// The files that match one of `include`. Without patterns, all that the engine may read: repositories often hold the
/// same weights in several formats. Hidden files never count.
pub fn choose(names: &[String], engine: Engine, include: &[String]) -> Result<Vec<String>, BadSelection> {
    let is_hidden = |name: &str| name.split('/').any(|part| part.starts_with('.') && part != "..");
    let all: Vec<&str> = names.iter().map(String::as_str).filter(|name| !is_hidden(name)).collect();
    if let Some(pattern) = include.iter().find(|pattern| !all.iter().any(|name| matches(pattern, name))) {
        return Err(BadSelection::NoMatch(pattern.clone()));
    }
    let has_safetensors = all.iter().any(|name| name.ends_with(".safetensors") && !name.contains('/'));
    // Mistral's repositories have the same weights in its own format too.
    let has_shards = all.iter().any(|name| matches("model*.safetensors", name));
    let is_chosen = |name: &&str| {
        let is_any = |patterns: &[&str]| patterns.iter().any(|pattern| matches(pattern, name));
        match engine {
            _ if !include.is_empty() => include.iter().any(|pattern| matches(pattern, name)),
            Engine::LlamaCpp => name.ends_with(".gguf"),
            _ if has_shards && matches("consolidated*.safetensors*", name) => false,
            Engine::Vllm | Engine::Sglang => !(is_any(UNREAD) || has_safetensors && is_any(OTHER_WEIGHTS)),
        }
    };
    let chosen: Vec<String> = all.into_iter().filter(is_chosen).map(str::to_owned).collect();
    match chosen.iter().find(|name| !Version::is_file_name(name)) {
        Some(name) => Err(BadSelection::Name(name.chars().take(SHOWN_MAX).collect())),
        None if chosen.is_empty() => Err(BadSelection::Empty(engine)),
        None if chosen.len() > Version::FILES_MAX => Err(BadSelection::TooMany(chosen.len())),
        None => Ok(chosen),
    }
}

/// As in `hf download --include`: `*` stands for any text, also with slashes, and `?` for one character.
fn matches(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    // For each length, whether the pattern so far matches that much of the name.
    let mut reached: Vec<bool> = (0..=name.len()).map(|length| length == 0).collect();
    for wanted in pattern.chars() {
        if wanted == '*' {
            (1..reached.len()).for_each(|length| reached[length] |= reached[length - 1]);
        } else {
            let step =
                name.iter().zip(&reached).map(|(has, before)| *before && (wanted == '?' || wanted == *has));
            reached = [false].into_iter().chain(step).collect();
        }
    }
    reached[name.len()]
}

/// Documentation, and weights for other runtimes.
const UNREAD: &[&str] = &[
    "*.md",
    "*.png",
    "*.jpg",
    "*.pdf",
    "*.h5",
    "*.msgpack",
    "*.ot",
    "*.tflite",
    "*.onnx",
    "*.onnx_data",
    "onnx/*",
    "openvino/*",
    "coreml/*",
    "metal/*",
    "original/*",
    "runs/*",
    "checkpoint-*/*",
];
const OTHER_WEIGHTS: &[&str] = &["pytorch_model*", "training_args.bin", "optimizer.pt", "*.pth", "*.gguf"];
const SHOWN_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(names: &str, engine: Engine, include: &str) -> Result<String, BadSelection> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        choose(&words(names), engine, &words(include)).map(|names| names.join(" "))
    }

    #[test]
    fn weights_are_taken_in_one_format_unless_patterns_say_otherwise() {
        let all =
            ".git/x README.md config.json m.safetensors pytorch_model.bin original/c.pth Q4/a.gguf a-Q8.gguf";
        assert_eq!(chosen(all, Engine::Vllm, "").unwrap(), "config.json m.safetensors");
        assert_eq!(chosen("a.json pytorch_model.bin", Engine::Vllm, "").unwrap(), "a.json pytorch_model.bin");
        let twice = "consolidated.safetensors consolidated.safetensors.index.json model-1-of-1.safetensors";
        assert_eq!(chosen(twice, Engine::Vllm, "").unwrap(), "model-1-of-1.safetensors");
        assert_eq!(chosen("consolidated.safetensors", Engine::Vllm, "").unwrap(), "consolidated.safetensors");
        assert_eq!(chosen(all, Engine::LlamaCpp, "").unwrap(), "Q4/a.gguf a-Q8.gguf");
        assert_eq!(chosen(all, Engine::LlamaCpp, "*Q4* c?nfig.json").unwrap(), "config.json Q4/a.gguf");
        assert_eq!(chosen(all, Engine::Vllm, "*.json Q8"), Err(BadSelection::NoMatch("Q8".into())));
        assert_eq!(chosen("a.json", Engine::LlamaCpp, ""), Err(BadSelection::Empty(Engine::LlamaCpp)));
        assert_eq!(chosen("a.json ../b", Engine::Vllm, ""), Err(BadSelection::Name("../b".into())));
    }
}

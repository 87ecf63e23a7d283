//! Checks that every `rhumb` command in the documentation, in messages and in comments is valid, and has its listed spelling.

use super::Cli;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn documented_commands_are_valid() {
    let (mut found, mut wrong) = (0, Vec::new());
    for page in pages() {
        for (words, is_example) in commands(&fs::read_to_string(&page).unwrap()) {
            found += 1;
            if let Err(problem) = check(&words, is_example) {
                wrong.push(format!("{}: {}: {problem}", page.display(), words.join(" ")));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(found > 50, "only {found} commands found");
}

#[test]
fn commands_in_the_source_are_valid() {
    let (mut found, mut wrong) = (0, Vec::new());
    for file in files(Path::new(env!("CARGO_MANIFEST_DIR")), "rs") {
        for words in commands_in_source(&fs::read_to_string(&file).unwrap()) {
            found += 1;
            if let Err(problem) = check(&words, false) {
                wrong.push(format!("{}: {}: {problem}", file.display(), words.join(" ")));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(found > 50, "only {found} commands found");
}

/// All files of a kind below a directory, except build output.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let is_hidden = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name == "target" || name.starts_with('.')
    };
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path, extension),
        false if path.extension().is_some_and(|kind| kind == extension) => vec![path],
        false => Vec::new(),
    };
    entries.filter(|path| !is_hidden(path)).flat_map(below).collect()
}

/// The words of each command in backticks, up to an ellipsis or the end of the line.
fn commands_in_source(source: &str) -> Vec<Vec<String>> {
    let begin = format!("`{} ", "rhumb");
    let spans = source.split(&begin).skip(1).filter_map(|rest| rest.split(['`', '…', '\n']).next());
    spans.flat_map(|span| rhumb_commands(&format!("rhumb {}", span.trim_end_matches('\\')))).collect()
}

fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // The commands of generated pages come from the source.
    let is_written = |page: &PathBuf| !fs::read_to_string(page).unwrap().starts_with("<!-- Generated");
    let docs = files(&root.join("docs"), "md").into_iter().filter(is_written);
    docs.chain(["README.md", "CONTRIBUTING.md"].map(|name| root.join(name))).collect()
}

/// The words of each command, and whether it is an example in a code block. Commands in running text can be partial.
fn commands(page: &str) -> Vec<(Vec<String>, bool)> {
    let mut commands = Vec::new();
    let (mut is_code, mut is_shell, mut begun) = (false, false, String::new());
    for line in page.lines() {
        if let Some(language) = line.strip_prefix("```") {
            (is_code, is_shell) = (!is_code, !["hcl", "yaml", "text"].contains(&language));
        } else if !is_code {
            let inline = line.split('`').skip(1).step_by(2).filter(|code| code.starts_with("rhumb "));
            commands.extend(inline.flat_map(rhumb_commands).map(|words| (words, false)));
        } else if !is_shell || is_definition(line) {
            continue;
        } else if let Some(start) = line.strip_suffix('\\') {
            begun += start;
        } else {
            let line = std::mem::take(&mut begun) + line;
            commands.extend(rhumb_commands(&line).into_iter().map(|words| (words, true)));
        }
    }
    commands
}

/// Whether the line defines the name `rhumb`, as a shell function or as a provider of Terraform.
fn is_definition(line: &str) -> bool {
    line.starts_with("rhumb() {") || line.trim_start().starts_with("rhumb = {")
}

/// Splits a shell line into commands, and returns those of `rhumb`.
fn rhumb_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = vec![vec![String::new()]];
    let mut quote = None;
    for letter in line.chars() {
        let words = commands.last_mut().expect("there is always one");
        let word = words.last_mut().expect("there is always one");
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote.is_some() => word.push(letter),
            '"' | '\'' => quote = Some(letter),
            '#' if word.is_empty() => break,
            ' ' => words.push(String::new()),
            '|' | '&' | ';' | '(' | ')' | '<' | '>' => commands.push(vec![String::new()]),
            _ => word.push(letter),
        }
    }
    let rhumb = |words: Vec<String>| {
        let words: Vec<String> = words.into_iter().filter(|word| !word.is_empty()).collect();
        // To these, `rhumb` is a release or a namespace, unless it follows `--`.
        let own = if words.iter().any(|word| word == "helm" || word == "kubectl") {
            words.iter().position(|word| word == "--")?
        } else {
            0
        };
        let is_rhumb = |word: &String| word == "rhumb" || word == "target/debug/rhumb";
        let start = own + words[own..].iter().position(is_rhumb)?;
        Some(words[start..].to_vec())
    };
    commands.into_iter().filter_map(rhumb).collect()
}

/// An argument of `format!` stands for some name: of a role, which is also a valid plain name, of a domain, host, owner or key.
fn check(words: &[String], is_example: bool) -> Result<(), String> {
    let with = |argument| check_with(argument, words, is_example);
    with("edge")
        .or_else(|_| with("api.example.com"))
        .or_else(|_| with("us-east/c1"))
        .or_else(|_| with("acme.1"))
        .or_else(|_| with("aaaaaaaaaaaaaaaa"))
}

fn check_with(argument: &str, words: &[String], is_example: bool) -> Result<(), String> {
    let filled = words.iter().map(|word| match PLACEHOLDERS.iter().find(|(name, _)| name == word) {
        Some((_, value)) => *value,
        None if word.starts_with('{') && word.ends_with('}') && !word.contains('"') => argument,
        None => word,
    });
    let Err(error) = LISTED.with_borrow_mut(|listed| listed.try_get_matches_from_mut(filled)) else {
        return Ok(());
    };
    let lacks_value = error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()));
    match error.kind() {
        ErrorKind::DisplayHelp => Ok(()),
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            if !is_example =>
        {
            Ok(())
        }
        ErrorKind::InvalidValue if !is_example && lacks_value => Ok(()),
        _ => Err(error.to_string()),
    }
}

thread_local! {
    static LISTED: RefCell<clap::Command> = RefCell::new(Cli::listed());
}

/// Words that stand for a value, and a valid value.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("$KEY_ID", "aaaaaaaaaaaaaaaa"),
    ("$region", "us-east"),
    ("$role", "edge"),
    ("${ACME_KEY:3:16}", "aaaaaaaaaaaaaaaa"),
    ("ADMIN-ADDRESS", "127.0.0.1:9101"),
    ("KEY-ID", "aaaaaaaaaaaaaaaa"),
    ("{subject_id}", "00000000000000000000000000000000"),
    ("{key_id}", "aaaaaaaaaaaaaaaa"),
    ("AMOUNT", "500"),
    ("BATCH-ID", "batch_00000000000000000000000000000000-us-east"),
    ("DAY", "2026-01-01"),
    ("MODEL", "name"),
    ("NAME", "name"),
    ("NUMBER", "1"),
    ("REGION/NAME", "us-east/c1"),
    ("ROLE", "edge"),
    ("URL", "file:///usage"),
    ("file://$PWD/.rhumb/usage", "file:///usage"),
    ("sha256:…", "sha256:0000000000000000000000000000000000000000000000000000000000000000"),
    ("{version}", "sha256:0000000000000000000000000000000000000000000000000000000000000000"),
];

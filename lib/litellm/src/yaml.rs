//! Reads YAML as PyYAML does for LiteLLM: with aliases and merge keys, and the last of two equal keys wins.
//!
//! It uses the parser's events, because serde has no lines for settings, and its errors quote values.

use crate::ImportError;
use crate::setting::{Entry, Setting, Value, mark_overridden};
use granit_parser::{Event, Parser, ScalarStyle};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum YamlProblem {
    /// The parser's words, which quote at most one character.
    #[error("not valid YAML: {0}")]
    Syntax(String),
    #[error("a second YAML document begins here, and LiteLLM reads only one")]
    SecondDocument,
    #[error("LiteLLM does not read YAML tags; quote a value that begins with `!`")]
    Tag,
    #[error("a key must be text; quote a value that begins with `{{{{`")]
    ComplexKey,
    #[error("`<<` must be followed by a mapping, or a list of mappings")]
    Merge,
    #[error("an alias is inside of its own anchor")]
    Recursion,
    #[error("settings are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    #[error("the configuration has more than {VALUES_MAX} values, with its aliases expanded")]
    TooLarge,
}

/// The number of values in all files so far. Long text counts as several.
#[derive(Default)]
pub(crate) struct ValueCount(usize);

/// Returns `None` for a file without a document.
pub(crate) fn parse(
    file: &Rc<str>,
    text: &str,
    count: &mut ValueCount,
) -> Result<Option<Setting>, ImportError> {
    let error = |line, problem| ImportError::Yaml { file: file.to_string(), line, problem };
    // The parser would take it for the end of the file.
    if let Some(at) = text.find('\0') {
        let line = text[..at].matches('\n').count() + 1;
        return Err(error(line, YamlProblem::Syntax("a NUL character; save the file as UTF-8".to_owned())));
    }
    let mut options = granit_parser::Options::default();
    options.set_emit_comments(false);
    let mut tree = TreeBuilder { file, count, open: Vec::new(), anchors: BTreeMap::new(), root: None };
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, span) = event.map_err(|it| error(it.marker().line(), syntax_problem(it.info(), text)))?;
        let line = span.start.line();
        tree.push(event, line).map_err(|problem| error(line, problem))?;
    }
    Ok(tree.root)
}

/// Text from a web page can have spaces that are none to YAML, and the parser then fails somewhere after them.
fn syntax_problem(words: String, text: &str) -> YamlProblem {
    YamlProblem::Syntax(match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(at) => format!("{words}; line {} has a non-breaking space", at + 1),
        None => words,
    })
}

struct TreeBuilder<'a> {
    file: &'a Rc<str>,
    count: &'a mut ValueCount,
    open: Vec<OpenCollection>,
    anchors: BTreeMap<usize, Setting>,
    root: Option<Setting>,
}

struct OpenCollection {
    is_mapping: bool,
    line: usize,
    /// 0 if it has none.
    anchor: usize,
    /// In a mapping, keys and values in turn.
    children: Vec<Setting>,
}

impl TreeBuilder<'_> {
    fn push(&mut self, event: Event<'_>, line: usize) -> Result<(), YamlProblem> {
        if event.tag().is_some_and(|tag| !tag.is_yaml_core_schema()) {
            return Err(YamlProblem::Tag);
        }
        match event {
            Event::Scalar { value: text, style, anchor_id: anchor, .. } => {
                let is_null = matches!(style, ScalarStyle::Plain { .. })
                    && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                let value = if is_null { Value::Null } else { Value::Text(text.into()) };
                let setting = Setting::new(self.file.clone(), line, value);
                self.count(&setting, self.open.len())?;
                self.add(setting, anchor)
            }
            Event::Alias { anchor_id: anchor, .. } => {
                let mut setting = self.anchors.get(&anchor).ok_or(YamlProblem::Recursion)?.clone();
                setting.line = line;
                self.count(&setting, self.open.len())?;
                self.add(setting, 0)
            }
            Event::SequenceStart { anchor_id: anchor, .. } => self.begin(false, line, anchor),
            Event::MappingStart { anchor_id: anchor, .. } => self.begin(true, line, anchor),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, is_mapping: bool, line: usize, anchor: usize) -> Result<(), YamlProblem> {
        self.count(&Setting::new(self.file.clone(), line, Value::Null), self.open.len())?;
        self.open.push(OpenCollection { is_mapping, line, anchor, children: Vec::new() });
        Ok(())
    }

    fn end(&mut self) -> Result<(), YamlProblem> {
        let Some(OpenCollection { is_mapping, line, anchor, children }) = self.open.pop() else {
            return Ok(());
        };
        let value = if is_mapping { Value::Map(entries(children)?) } else { Value::List(children) };
        self.add(Setting::new(self.file.clone(), line, value), anchor)
    }

    fn add(&mut self, setting: Setting, anchor: usize) -> Result<(), YamlProblem> {
        if anchor != 0 {
            self.count(&setting, 0)?;
            self.anchors.insert(anchor, setting.clone());
        }
        match self.open.last_mut() {
            Some(parent) => {
                let is_key = parent.is_mapping && parent.children.len().is_multiple_of(2);
                if is_key && matches!(setting.value, Value::List(_) | Value::Map(_)) {
                    return Err(YamlProblem::ComplexKey);
                }
                parent.children.push(setting);
            }
            None if matches!(setting.value, Value::Null) => {}
            None if self.root.is_some() => return Err(YamlProblem::SecondDocument),
            None => self.root = Some(setting),
        }
        Ok(())
    }

    fn count(&mut self, setting: &Setting, depth: usize) -> Result<(), YamlProblem> {
        self.count.0 += 1;
        match &setting.value {
            Value::Null => {}
            Value::Text(text) => self.count.0 += text.len() / BYTES_PER_VALUE,
            Value::List(items) => items.iter().try_for_each(|item| self.count(item, depth + 1))?,
            Value::Map(entries) => {
                for (key, value) in entries {
                    self.count.0 += 1 + key.len() / BYTES_PER_VALUE;
                    self.count(value, depth + 1)?;
                }
            }
        }
        if depth > DEPTH_MAX {
            return Err(YamlProblem::TooDeep);
        }
        if self.count.0 > VALUES_MAX {
            return Err(YamlProblem::TooLarge);
        }
        Ok(())
    }
}

/// Pairs keys and values, and replaces `<<`. A setting gets the line of its key.
fn entries(children: Vec<Setting>) -> Result<Vec<Entry>, YamlProblem> {
    let mut own = Vec::new();
    // From the weakest to the strongest.
    let mut merged = Vec::new();
    let mut children = children.into_iter();
    while let (Some(key), Some(mut value)) = (children.next(), children.next()) {
        value.line = key.line;
        let key = if let Value::Text(key) = key.value { key } else { "null".into() };
        match (&*key, value) {
            ("<<", Setting { value: Value::List(mappings), .. }) => merged.extend(mappings.into_iter().rev()),
            ("<<", mapping) => merged.push(mapping),
            (_, value) => own.push((key, value)),
        }
    }
    mark_overridden(&own);
    let mut keys: BTreeSet<Rc<str>> = own.iter().map(|(key, _)| key.clone()).collect();
    for mapping in merged.into_iter().rev() {
        let Value::Map(mut entries) = mapping.value else { return Err(YamlProblem::Merge) };
        entries.retain(|(key, _)| !keys.contains(key));
        keys.extend(entries.iter().map(|(key, _)| key.clone()));
        own.append(&mut entries);
    }
    Ok(own)
}

/// Limit for nesting, which bounds recursion. Real configurations have fewer than ten levels.
const DEPTH_MAX: usize = 32;
/// Limit for values, so that aliases of aliases cannot fill the memory. It is enough for 10,000 deployments.
const VALUES_MAX: usize = 250_000;
const BYTES_PER_VALUE: usize = 64;

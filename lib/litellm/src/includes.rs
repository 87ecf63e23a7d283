//! Joins the files of `include` as LiteLLM does: breadth first, lists are extended, and anything else is replaced.

use crate::ImportError;
use crate::secrecy::printable;
use crate::setting::{Entry, Setting, Value, mark_overridden};
use crate::yaml::{self, ValueCount};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

pub(crate) fn load(
    path: &Path,
    mut read: impl FnMut(&Path) -> io::Result<String>,
) -> Result<Setting, ImportError> {
    let mut pending = VecDeque::from([path.to_owned()]);
    let mut seen = BTreeSet::from([without_dots(path)]);
    let mut count = ValueCount::default();
    let mut sections = Vec::new();
    while let Some(next) = pending.pop_front() {
        let file = name(&next);
        let text = read(&next).map_err(|source| ImportError::Read { file: file.to_string(), source })?;
        let entries = match yaml::parse(&file, &text, &mut count)?.map(|root| root.value) {
            Some(Value::Map(entries)) => entries,
            Some(_) => return Err(ImportError::NotLiteLlm { file: file.to_string() }),
            None if next == path => return Err(ImportError::Empty { file: file.to_string() }),
            None => Vec::new(),
        };
        for included in included_paths(&entries)? {
            let included = next.parent().unwrap_or(&next).join(included);
            if seen.insert(without_dots(&included)) {
                pending.push_back(included);
            }
            if seen.len() > FILES_MAX {
                return Err(ImportError::TooManyFiles { most: FILES_MAX });
            }
        }
        extend(&mut sections, entries);
    }
    if !sections.iter().any(|(key, _)| SECTIONS.contains(&&**key)) {
        return Err(ImportError::NotLiteLlm { file: name(path).to_string() });
    }
    mark_overridden(&sections);
    Ok(Setting::new(name(path), 1, Value::Map(sections)))
}

fn included_paths(entries: &[Entry]) -> Result<Vec<&str>, ImportError> {
    let Some((_, include)) = entries.iter().rfind(|(key, _)| &**key == "include") else {
        return Ok(Vec::new());
    };
    let paths = match &include.value {
        Value::List(items) => items.iter().map(Setting::text).collect(),
        Value::Null | Value::Text(_) | Value::Map(_) => None,
    };
    paths.ok_or_else(|| ImportError::BadInclude { file: include.file.to_string(), line: include.line })
}

fn extend(sections: &mut Vec<Entry>, entries: Vec<Entry>) {
    let last: BTreeMap<Rc<str>, usize> =
        sections.iter().enumerate().map(|(at, (key, _))| (key.clone(), at)).collect();
    for (key, mut setting) in entries {
        if !setting.is_overridden() {
            if &*key == "include" {
                continue;
            }
            if let Some(at) = last.get(&key)
                && let (Value::List(earlier), Value::List(items)) =
                    (&mut sections[*at].1.value, &mut setting.value)
            {
                earlier.append(items);
                continue;
            }
        }
        sections.push((key, setting));
    }
}

fn name(path: &Path) -> Rc<str> {
    if path == Path::new("-") { "standard input".into() } else { printable(&path.to_string_lossy()).into() }
}

/// Makes two spellings of a path equal, so that files that include each other are read once.
fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir && plain.file_name().is_some() {
            plain.pop();
        } else if component != Component::CurDir {
            plain.push(component);
        }
    }
    plain
}

const SECTIONS: [&str; 4] = ["model_list", "litellm_settings", "router_settings", "general_settings"];
/// Limit for included files. It also ends a cycle through symbolic links.
const FILES_MAX: usize = 256;

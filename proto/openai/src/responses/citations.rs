//! Finds the places where a model names a file that a search has found. Models are told to write it in square brackets.

use crate::hosted::FoundChunk;
use serde::Serialize;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename = "file_citation")]
pub(super) struct Citation {
    file_id: String,
    filename: String,
    /// The characters of the text before it.
    index: usize,
}

/// The ids and names of the files that the searches of one response have found.
#[derive(Default)]
pub(super) struct FoundFiles(Vec<(String, String)>);

impl FoundFiles {
    pub(super) fn add(&mut self, chunks: &[FoundChunk]) {
        for FoundChunk { file_id, filename, .. } in chunks {
            if self.0.len() < FILES_MAX && !filename.is_empty() && self.0.iter().all(|(id, _)| id != file_id)
            {
                self.0.push((file_id.clone(), filename.clone()));
            }
        }
    }

    /// In the order of the text. Files of the same name are all cited, since the model could not tell them apart.
    pub(super) fn cited_in(&self, text: &str) -> Vec<Citation> {
        let mut places = Vec::new();
        for (file_id, filename) in &self.0 {
            let ends = text.match_indices(filename).filter_map(|(at, name)| end_of_citation(text, at, name));
            places.extend(ends.take(CITATIONS_MAX).map(|end| (end, file_id, filename)));
        }
        places.sort();
        // A name inside a longer one is no citation.
        let all = places.clone();
        places.retain(|(end, _, name)| {
            let later = all[all.partition_point(|other| other.0 + 1 < *end)..].iter();
            let mut near = later.take_while(|other| other.0 <= end + 1);
            !near.any(|other| other.2.len() > name.len() && other.2.ends_with(name.as_str()))
        });
        let mut counted = (0, 0);
        let citation = |(end, file_id, filename): (usize, &String, &String)| {
            counted = (end, counted.1 + text[counted.0..end].chars().count());
            Citation { file_id: file_id.clone(), filename: filename.clone(), index: counted.1 }
        };
        places.into_iter().take(CITATIONS_MAX).map(citation).collect()
    }
}

/// Without brackets, a name counts only if it has an extension, and is no part of a longer name.
fn end_of_citation(text: &str, at: usize, name: &str) -> Option<usize> {
    let end = at + name.len();
    let (before, after) = (&text[..at], &text[end..]);
    if before.ends_with('[') && after.starts_with(']') {
        return Some(end + 1);
    }
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || "_-/".contains(it);
    let is_longer = before.trim_end_matches('.').ends_with(is_in_name)
        || after.trim_start_matches('.').starts_with(is_in_name);
    (name.contains('.') && !is_longer).then_some(end)
}

const FILES_MAX: usize = 200;
const CITATIONS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_name_of_a_found_file_is_a_citation() {
        let found = FoundFiles(
            ["a.md", "notes", "big a.md"].map(|name| (format!("file-{name}"), name.to_owned())).into(),
        );
        let text = "É [notes]. My notes, [b.md], data.md, a.md.bak and a.md. [big a.md]";
        let cited = Vec::from_iter(found.cited_in(text).into_iter().map(|it| (it.file_id, it.index)));
        assert_eq!(
            cited,
            [("file-notes".to_owned(), 9), ("file-a.md".to_owned(), 55), ("file-big a.md".to_owned(), 67)]
        );
    }
}

//! The arguments of a `file_search`, and what model and client get of its results.

use crate::result::{BYTES_MAX, break_special_tokens};
use openai::BadRequest;
use openai::hosted::{CallResult, FoundChunk, OfferedFiles};
use serde::Deserialize;
use serde_json::{Map, Number, Value, json};
use vectors::filter::Attributes;
use vectors::objects::Found;
use vectors::request::Search;

/// The model chooses only the query. The client has chosen where and how it searches.
pub fn arguments(offered: &OfferedFiles, query: &str) -> Map<String, Value> {
    let mut arguments = offered.options.clone();
    arguments.insert("query".to_owned(), query.into());
    arguments.insert(IDS.to_owned(), offered.vector_store_ids.clone().into());
    arguments
}

/// Returns the ids of the vector stores, and the search.
pub fn parse_arguments(arguments: &Map<String, Value>) -> Result<(Vec<String>, Search), BadRequest> {
    let ids = arguments.get(IDS).and_then(|ids| Vec::deserialize(ids).ok()).unwrap_or_default();
    Ok((ids, Search::parse(json!(arguments).to_string().as_bytes())?))
}

/// Reads what the tool of an operator's database has returned: a list of results, or each as a text of its own.
pub fn parse_results(text: &str) -> Option<Vec<Found>> {
    #[derive(Deserialize)]
    struct Result {
        file_id: String,
        filename: String,
        text: String,
        score: Option<f32>,
        attributes: Option<Attributes>,
    }
    let mut found = Vec::new();
    for json in serde_json::Deserializer::from_str(text).into_iter() {
        let results = match json.ok()? {
            Value::Array(results) => results,
            result => vec![result],
        };
        for result in results {
            let Result { file_id, filename, text, score, attributes } = Result::deserialize(result).ok()?;
            let (score, attributes) = (score.unwrap_or(0.0).clamp(0.0, 1.0), attributes.unwrap_or_default());
            found.push(Found { file_id, filename, attributes, score, text });
        }
    }
    Some(found)
}

/// It has the best results that fit, and a part of the first if none does.
pub fn success(found: Vec<Found>) -> CallResult {
    let mut all = String::new();
    let mut files = Vec::new();
    for Found { file_id, mut filename, attributes, score, mut text } in found {
        filename.truncate(filename.floor_char_boundary(FILENAME_BYTES_MAX));
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        if !all.is_empty() && all.len() + text.len() > BYTES_MAX {
            break;
        }
        all += &format!("[{}]\n{text}\n\n", filename.replace(char::is_control, " "));
        let score = Number::from_f64(score.into()).unwrap_or_else(|| 0.into());
        files.push(FoundChunk { file_id, filename, score, text, attributes: json!(attributes) });
    }
    all += if files.is_empty() { NOTHING } else { HOW_TO_CITE };
    CallResult { text: break_special_tokens(&all), failure: None, hits: Vec::new(), files }
}

const IDS: &str = "vector_store_ids";
const FILENAME_BYTES_MAX: usize = 1_024;
const NOTHING: &str = "No file has anything about this.";
const HOW_TO_CITE: &str = "Cite each file that you use by its name in square brackets.";

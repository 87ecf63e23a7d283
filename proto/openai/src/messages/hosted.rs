//! The blocks with the results of hosted tools, and the way back from them in later turns.

use crate::hosted::CallResult;
use crate::scan::RawJson;
use crate::translate::carrier::Carrier;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The id of a block, whose prefix clients go by.
pub(super) fn block_id(is_search: bool, call_id: &str) -> String {
    format!("{}{call_id}", if is_search { SEARCH_PREFIX } else { MCP_PREFIX })
}

pub(super) fn call_id(block_id: &str) -> &str {
    [SEARCH_PREFIX, MCP_PREFIX].iter().find_map(|prefix| block_id.strip_prefix(prefix)).unwrap_or(block_id)
}

/// The `content` of a search's result. Its first page carries the text that the model has read.
pub(super) fn search_content(result: &CallResult) -> Value {
    match result.failure {
        Some(code) => json!({"type": "web_search_tool_result_error", "error_code": code}),
        None => {
            let mut carried = Carrier { text: result.text.clone(), ..Carrier::default() }.seal();
            Value::from_iter(result.hits.iter().map(|hit| {
                json!({
                    "type": "web_search_result", "title": hit.title, "url": hit.url, "page_age": null,
                    "encrypted_content": carried.take().unwrap_or_default(),
                })
            }))
        }
    }
}

pub(super) fn mcp_content(result: &CallResult) -> Value {
    json!([{"type": "text", "text": result.text}])
}

/// What the model reads of either `content`. Another provider's pages have only their titles and URLs.
pub(super) fn result_text(content: Option<RawJson<'_>>) -> String {
    #[derive(Deserialize)]
    struct Entry<'a> {
        text: Option<String>,
        title: Option<String>,
        url: Option<String>,
        #[serde(borrow)]
        encrypted_content: Option<&'a RawValue>,
    }
    let json = content.map_or("[]", RawJson::get);
    let Ok(entries) = serde_json::from_str::<Vec<Entry<'_>>>(json) else {
        return serde_json::from_str(json).unwrap_or_else(|_| "The tool failed.".to_owned());
    };
    if let Some(carrier) = entries.iter().find_map(|entry| Carrier::open(entry.encrypted_content)) {
        return carrier.text;
    }
    let texts = entries.into_iter().flat_map(|entry| [entry.text, entry.title, entry.url]).flatten();
    Vec::from_iter(texts).join("\n")
}

const SEARCH_PREFIX: &str = "srvtoolu_";
const MCP_PREFIX: &str = "mcptoolu_";

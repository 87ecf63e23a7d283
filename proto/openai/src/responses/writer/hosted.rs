//! Writes the items of hosted tools.

use super::ResponseWriter;
use crate::hosted::{self, CallResult, Offer};
use crate::responses::wire::{Body, Detail, McpError, McpText, Part, SearchAction, SearchSource, Status};
use crate::translate::carrier::CarriedCall;
use crate::translate::functions::{ClientTool, ToolKind};

impl ResponseWriter {
    /// Makes the response begin with the functions of its MCP servers.
    pub(in crate::responses) fn host(&mut self, offer: &Offer, shows_results: bool) {
        self.shows_results = shows_results;
        for server in &offer.servers {
            let listing =
                Body::McpListTools { server_label: server.label.clone(), tools: server.functions.clone() };
            self.listings.push(listing);
        }
    }

    pub(super) fn write_listings(&mut self, out: &mut Vec<u8>) {
        for listing in std::mem::take(&mut self.listings) {
            let at = self.begin_item("mcpl", listing, out);
            self.write_inside("response.mcp_list_tools.in_progress", at, Detail::Nothing {}, out);
            self.write_inside("response.mcp_list_tools.completed", at, Detail::Nothing {}, out);
            self.close_item(at, Status::Completed, out);
        }
    }

    pub(super) fn begin_hosted(
        &mut self,
        id: &str,
        tool: &ClientTool,
        arguments: &str,
        round: u32,
        out: &mut Vec<u8>,
    ) {
        // What the server has attached belongs to this turn of the model, and not to that of the next round.
        self.close_open(Status::Completed, out);
        self.write_carrier(out);
        let query = || hosted::query(arguments).unwrap_or_default();
        let carried = || CarriedCall {
            id: id.to_owned(),
            round,
            arguments: arguments.to_owned(),
            result: String::new(),
            is_in_files: tool.kind == ToolKind::FileSearch,
        };
        let at = if tool.kind == ToolKind::FileSearch {
            let call = Body::FileSearchCall {
                queries: [query()],
                results: None,
                encrypted_content: None,
                carried: Some(carried()),
            };
            let at = self.begin_item("fs", call, out);
            self.write_inside("response.file_search_call.in_progress", at, Detail::Nothing {}, out);
            self.write_inside("response.file_search_call.searching", at, Detail::Nothing {}, out);
            at
        } else if tool.kind == ToolKind::Search {
            let action = SearchAction { query: query(), sources: Vec::new() };
            let at = self.begin_item("ws", Body::WebSearchCall { action, carried: Some(carried()) }, out);
            self.write_inside("response.web_search_call.in_progress", at, Detail::Nothing {}, out);
            self.write_inside("response.web_search_call.searching", at, Detail::Nothing {}, out);
            at
        } else {
            let call = Body::McpCall {
                server_label: tool.namespace.clone().unwrap_or_default(),
                name: tool.name.clone(),
                arguments: String::new(),
                output: None,
                error: None,
                call_id: id.to_owned(),
                round,
            };
            let at = self.begin_item("mcp", call, out);
            if let Body::McpCall { arguments: own, .. } = &mut self.items[at].body {
                own.push_str(arguments);
            }
            self.write_inside("response.mcp_call.in_progress", at, Detail::Nothing {}, out);
            self.write_inside(
                "response.mcp_call_arguments.delta",
                at,
                Detail::Delta { delta: arguments },
                out,
            );
            self.write_inside(
                "response.mcp_call_arguments.done",
                at,
                Detail::HostedArguments { arguments },
                out,
            );
            at
        };
        self.hosted_calls.push(at);
    }

    /// Annotates the last part of an item, which is complete.
    pub(super) fn cite_files(&mut self, at: usize, out: &mut Vec<u8>) {
        let Some(Part::OutputText { text, .. }) = self.parts(at).last() else { return };
        let citations = self.found_files.cited_in(text);
        for (annotation_index, annotation) in citations.iter().enumerate() {
            let detail = Detail::Annotation { annotation_index, annotation };
            self.write_inside("response.output_text.annotation.added", at, detail, out);
        }
        if let Some(Part::OutputText { annotations, .. }) = self.parts_mut(at).last_mut() {
            *annotations = citations;
        }
    }

    pub(super) fn end_hosted(&mut self, at: usize, result: &CallResult, out: &mut Vec<u8>) {
        let has_failed = result.failure.is_some();
        let event = match &mut self.items[at].body {
            Body::WebSearchCall { action, carried } => {
                action.sources.extend(result.hits.iter().map(|hit| SearchSource { url: hit.url.clone() }));
                let carried = carried.take().map(|call| CarriedCall { result: result.text.clone(), ..call });
                self.carrier.calls.extend(carried);
                // The API has no event for a search that fails.
                (!has_failed).then_some("response.web_search_call.completed")
            }
            Body::FileSearchCall { results, encrypted_content, carried, .. } => {
                *results = (self.shows_results && !has_failed).then(|| result.files.clone());
                self.found_files.add(&result.files);
                let carried = carried.take().map(|call| CarriedCall { result: result.text.clone(), ..call });
                self.carrier.calls.extend(carried);
                // Not in an item of its own, because many applications take the next item for the message.
                *encrypted_content = self.carrier.seal();
                (!has_failed).then_some("response.file_search_call.completed")
            }
            Body::McpCall { error, .. } if has_failed => {
                *error = Some(McpError { content: [McpText { text: result.text.clone() }] });
                Some("response.mcp_call.failed")
            }
            Body::McpCall { output, .. } => {
                *output = Some(result.text.clone());
                Some("response.mcp_call.completed")
            }
            _ => None,
        };
        if let Some(event) = event {
            self.write_inside(event, at, Detail::Nothing {}, out);
        }
        self.close_item(at, if has_failed { Status::Failed } else { Status::Completed }, out);
        self.write_carrier(out);
    }
}

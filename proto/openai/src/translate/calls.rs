//! Puts the calls of a response together from their pieces.
//!
//! Both APIs begin a call with its id and its whole name, while a server may send these late or in pieces, and several
//! calls at once. So a call waits until they are certain and the calls before it have begun, at most until the end.

use super::call_ids::CallIds;
use super::functions::ToolNames;
use super::reader::{Piece, Sink};
use crate::assemble::BrokenResponse;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Calls {
    /// The request's id.
    request: String,
    pub(super) names: ToolNames,
    ids: CallIds,
    /// In the order of their first pieces. All other fields have indexes into this list.
    all: Vec<Call>,
    by_index: BTreeMap<u64, usize>,
    by_id: BTreeMap<String, usize>,
    /// With their ranks, which are the server's indexes unless it repeats them.
    waiting: BTreeSet<(u64, usize)>,
    /// No call can come before a waiting one of at most this rank.
    next_rank: u64,
    begun: usize,
    /// The calls with something to send, in this order.
    changed: Vec<usize>,
}

/// Texts that the server has left out are empty.
pub(super) struct Fragment<'a> {
    pub(super) index: Option<u64>,
    /// The place in its list, which stands in for an index.
    pub(super) place: u64,
    pub(super) id: &'a str,
    pub(super) name: &'a str,
    pub(super) arguments: &'a str,
}

#[derive(Default)]
struct Call {
    index: u64,
    id: String,
    name: String,
    arguments: String,
    /// Whether arguments have come with the last piece of the name, or after it.
    is_name_over: bool,
    /// Set once the call can begin.
    client_id: Option<String>,
    /// Its number among the calls that have begun.
    number: Option<usize>,
    sent_bytes: usize,
}

impl Calls {
    pub(super) fn new(request: &str, names: ToolNames, ids: CallIds) -> Self {
        let (by_index, by_id, waiting) = Default::default();
        let (request, all, changed) = (request.to_owned(), Vec::new(), Vec::new());
        Self { request, names, ids, all, by_index, by_id, waiting, next_rank: 0, begun: 0, changed }
    }

    /// The arguments of [`Self::new`] for the model's next turn.
    pub(super) fn take_for_next_turn(&mut self) -> (String, ToolNames, CallIds) {
        (std::mem::take(&mut self.request), std::mem::take(&mut self.names), self.ids.take_for_next_turn())
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns which call the fragment belongs to. In a whole response, each is a call.
    pub(super) fn add(&mut self, fragment: &Fragment<'_>, is_whole: bool) -> usize {
        let Fragment { id, name, arguments, .. } = *fragment;
        let index = fragment.index.filter(|_| !is_whole).unwrap_or(fragment.place);
        let same_id =
            self.by_id.get(id).filter(|at| fragment.index.is_none() || self.all[**at].index == index);
        let known = same_id.or(self.by_index.get(&index)).copied();
        let at = match known.filter(|at| !is_whole && !self.is_another(&self.all[*at], fragment)) {
            Some(at) => at,
            None => {
                let after_all = self.waiting.last().map_or(0, |(rank, _)| *rank);
                let rank = if known.is_some() || fragment.index.is_none() { after_all } else { index };
                self.waiting.insert((rank, self.all.len()));
                self.all.push(Call { index, ..Call::default() });
                self.all.len() - 1
            }
        };
        self.by_index.insert(index, at);
        let call = &mut self.all[at];
        if call.id.is_empty() && !id.is_empty() {
            id.clone_into(&mut call.id);
            self.by_id.insert(id.to_owned(), at);
        }
        // Some servers repeat the name with each piece, and some the whole call at its end.
        let is_repeated =
            name == call.name && (self.names.get(name).is_some() || !self.names.has_longer(name));
        if !name.is_empty() && !is_repeated && call.client_id.is_none() {
            call.name.push_str(name);
            call.is_name_over = false;
        }
        let is_sent_again = !name.is_empty() && arguments == call.arguments && is_object(arguments);
        if !arguments.is_empty() && !is_sent_again {
            if call.has_placeholder() && !arguments.trim().is_empty() {
                call.arguments.clear();
            }
            call.arguments.push_str(if call.arguments.is_empty() {
                arguments.trim_start()
            } else {
                arguments
            });
            call.is_name_over = !call.name.is_empty();
            self.changed.extend(call.number.map(|_| at));
        }
        at
    }

    /// Gives ids to the calls that can begin.
    pub(super) fn admit(&mut self) {
        while let Some(&(rank, at)) = self.waiting.first() {
            let Call { id, name, is_name_over, .. } = &self.all[at];
            let is_certain = match (self.names.get(name), self.names.has_longer(name)) {
                (Some(_), false) => true,
                (None, true) => false,
                _ => *is_name_over,
            };
            if rank > self.next_rank || id.is_empty() || !is_certain {
                return;
            }
            self.waiting.pop_first();
            self.next_rank = self.next_rank.max(rank.saturating_add(1));
            self.begin(at);
        }
    }

    /// Admits all calls. `is_cut` tells that the model did not get to its end.
    pub(super) fn end(&mut self, is_cut: bool) -> Result<(), BrokenResponse> {
        for (_, at) in std::mem::take(&mut self.waiting) {
            match &self.all[at] {
                call if !call.name.is_empty() => self.begin(at),
                call if call.arguments.is_empty() || is_cut => {}
                _ => return Err(BrokenResponse::NamelessCall),
            }
        }
        for (at, call) in self.all.iter_mut().enumerate().filter(|(_, call)| call.client_id.is_some()) {
            // Clients parse the arguments, also for a tool without parameters.
            if call.arguments.is_empty() && !is_cut {
                call.arguments.push_str("{}");
            }
            self.changed.push(at);
        }
        Ok(())
    }

    pub(super) fn has_news(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) fn client_id(&self, at: usize) -> Option<&str> {
        self.all[at].client_id.as_deref()
    }

    pub(super) fn send(&mut self, is_end: bool, sink: Sink<'_>) {
        for at in self.changed.drain(..) {
            let call = &mut self.all[at];
            let number = *call.number.get_or_insert_with(|| {
                let invented = self.names.invented(&call.name);
                let tool = self.names.get(&call.name).unwrap_or(&invented);
                sink(Piece::Call { id: call.client_id.as_deref().unwrap_or_default(), tool });
                self.begun += 1;
                self.begun - 1
            });
            if call.sent_bytes < call.arguments.len() && (is_end || !call.has_placeholder()) {
                sink(Piece::Arguments { call: number, text: &call.arguments[call.sent_bytes..] });
                call.sent_bytes = call.arguments.len();
            }
        }
    }

    fn begin(&mut self, at: usize) {
        let call = &mut self.all[at];
        call.client_id = Some(self.ids.for_client(&self.request, &call.id));
        self.changed.push(at);
    }

    /// Some servers give all calls the same index, or none. Others give each piece of a call a new id.
    fn is_another(&self, call: &Call, next: &Fragment<'_>) -> bool {
        let has_other_id = !next.id.is_empty() && !call.id.is_empty() && next.id != call.id;
        if next.name.is_empty() || call.name.is_empty() {
            return has_other_id && next.arguments.is_empty() && is_object(&call.arguments);
        }
        let is_known = |name: &str| self.names.get(name).is_some();
        let joined = || [&call.name, next.name].concat();
        let has_other_name = next.name != call.name
            && is_known(&call.name)
            && is_known(next.name)
            && !(is_known(&joined()) || self.names.has_longer(&joined()));
        let has_other_arguments = next.arguments.starts_with('{')
            && next.arguments != call.arguments
            && !call.has_placeholder()
            && is_object(&call.arguments);
        has_other_id || has_other_name || has_other_arguments
    }
}

impl Call {
    /// Some servers begin with an empty object, and send the real arguments after it.
    fn has_placeholder(&self) -> bool {
        self.sent_bytes == 0 && self.arguments == "{}"
    }
}

fn is_object(arguments: &str) -> bool {
    arguments.trim_end().ends_with('}') && serde_json::from_str::<IgnoredAny>(arguments).is_ok()
}

//! The ids of calls. Clients need ids that are unique in their conversation and match `[a-zA-Z0-9_-]+`. Some servers
//! number their calls again in each turn, or use other characters, and their models need such an id back
//! (`functions.read:0`). So an id that does not suit the client is wrapped in one that does.

use data_encoding::BASE64URL_NOPAD;
use std::borrow::Cow;
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct CallIds {
    /// The ids that the client has.
    taken: BTreeSet<String>,
    /// The ids that the server has given in this turn.
    given: BTreeSet<String>,
}

impl CallIds {
    pub(super) fn after(taken: BTreeSet<String>) -> Self {
        Self { taken, given: BTreeSet::new() }
    }

    pub(super) fn take_for_next_turn(&mut self) -> Self {
        Self::after(std::mem::take(&mut self.taken))
    }

    /// The client's id for the next call of the response to `request`.
    pub(super) fn for_client(&mut self, request: &str, id: &str) -> String {
        // With one id for two calls of a turn, the server could not tell their results apart.
        let is_usable = !id.is_empty() && self.given.insert(id.to_owned());
        if is_usable && is_plain(id) && !id.starts_with(WRAPPED) && self.taken.insert(id.to_owned()) {
            return id.to_owned();
        }
        let (tag, wrapped) = (crc32fast::hash(request.as_bytes()), BASE64URL_NOPAD.encode(id.as_bytes()));
        let candidates = (self.taken.len()..).map(|number| {
            if is_usable {
                format!("{WRAPPED}{tag:08x}{number}_{wrapped}")
            } else {
                format!("call_{tag:08x}{number}")
            }
        });
        candidates.into_iter().find(|id| self.taken.insert(id.clone())).expect("numbers do not run out")
    }
}

/// The id that the server gave to a call.
pub(super) fn for_server(id: &str) -> Cow<'_, str> {
    let unwrapped = || {
        let (_, wrapped) = id.strip_prefix(WRAPPED)?.split_once('_')?;
        String::from_utf8(BASE64URL_NOPAD.decode(wrapped.as_bytes()).ok()?).ok().filter(|id| !id.is_empty())
    };
    unwrapped().map_or(Cow::Borrowed(id), Cow::Owned)
}

/// Whether a name or an id has only characters that all APIs allow.
pub(super) fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-')
}

const WRAPPED: &str = "rhumb_";

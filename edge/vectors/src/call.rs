//! The paths below `/v1/vector_stores/ID`.

use types::StoredId;

/// An id in another form names nothing, so it is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Show,
    Modify,
    Delete,
    Search,
    Attach,
    ListFiles,
    File(Option<StoredId>, FileAction),
    CreateBatch,
    Batch(Option<StoredId>, BatchAction),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAction {
    Show,
    Modify,
    Remove,
    Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchAction {
    Show,
    Cancel,
    ListFiles,
}

impl Call {
    /// `parts` follow the id. `None` for other paths. The error has the methods that this one allows.
    pub fn parse(method: &str, parts: &[&str]) -> Option<Result<Self, &'static str>> {
        let file = |id, action| Ok(Self::File(parse_id(FILE_PREFIX, id), action));
        let batch = |id, action| Ok(Self::Batch(parse_id(BATCH_PREFIX, id), action));
        Some(match (parts, method) {
            ([], "GET") => Ok(Self::Show),
            ([], "POST") => Ok(Self::Modify),
            ([], "DELETE") => Ok(Self::Delete),
            (["search"], "POST") => Ok(Self::Search),
            (["files"], "GET") => Ok(Self::ListFiles),
            (["files"], "POST") => Ok(Self::Attach),
            (["files", id], "GET") => file(id, FileAction::Show),
            (["files", id], "POST") => file(id, FileAction::Modify),
            (["files", id], "DELETE") => file(id, FileAction::Remove),
            (["files", id, "content"], "GET") => file(id, FileAction::Content),
            (["file_batches"], "POST") => Ok(Self::CreateBatch),
            (["file_batches", id], "GET") => batch(id, BatchAction::Show),
            (["file_batches", id, "cancel"], "POST") => batch(id, BatchAction::Cancel),
            (["file_batches", id, "files"], "GET") => batch(id, BatchAction::ListFiles),
            ([] | ["files", _], _) => Err("GET, POST, DELETE"),
            (["files"], _) => Err("GET, POST"),
            (["search" | "file_batches"] | ["file_batches", _, "cancel"], _) => Err("POST"),
            (["files", _, "content"] | ["file_batches", _] | ["file_batches", _, "files"], _) => Err("GET"),
            _ => return None,
        })
    }
}

pub fn parse_id(prefix: &str, text: &str) -> Option<StoredId> {
    text.strip_prefix(prefix)?.parse().ok()
}

pub const PREFIX: &str = "vs_";
pub const BATCH_PREFIX: &str = "vsfb_";
pub const FILE_PREFIX: &str = "file-";

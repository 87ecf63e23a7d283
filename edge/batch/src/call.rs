//! The paths of files, batches and background responses.

use crate::names::Kind;
use crate::{file, job, response};
use types::StoredId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Create(Kind),
    List(Kind),
    /// An id in another form names nothing, so it is `None`.
    About(Kind, Option<StoredId>, Action),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Show,
    Download,
    Delete,
    Cancel,
}

types::text_enum! { Action {
    Show: "show",
    Download: "download",
    Delete: "delete",
    Cancel: "cancel",
} }

impl Call {
    /// `None` for other paths. The error has the methods that this one allows.
    pub fn parse(method: &str, path: &str) -> Option<Result<Self, &'static str>> {
        let mut parts = path.strip_prefix("/v1/")?.splitn(3, '/');
        let (kind, parse_id): (_, fn(&str) -> _) = match parts.next()? {
            "files" => (Kind::File, file::parse_id),
            "batches" => (Kind::Job, job::parse_id),
            // Other responses cannot be read.
            "responses" if response::parse_id(parts.clone().next()?).is_some() => {
                (Kind::Response, response::parse_id)
            }
            _ => return None,
        };
        let action = match (kind, parts.next(), parts.next(), method) {
            (_, None, _, "GET") => return Some(Ok(Self::List(kind))),
            (_, None, _, "POST") => return Some(Ok(Self::Create(kind))),
            (_, None, ..) => Err("GET, POST"),
            (_, Some(id), None, "GET") => Ok((id, Action::Show)),
            (Kind::File | Kind::Response, Some(id), None, "DELETE") => Ok((id, Action::Delete)),
            (Kind::File, Some(id), Some("content"), "GET") => Ok((id, Action::Download)),
            (Kind::Job | Kind::Response, Some(id), Some("cancel"), "POST") => Ok((id, Action::Cancel)),
            (Kind::File | Kind::Response, _, None, _) => Err("GET, DELETE"),
            (Kind::Job, _, None, _) | (Kind::File, _, Some("content"), _) => Err("GET"),
            (Kind::Job | Kind::Response, _, Some("cancel"), _) => Err("POST"),
            _ => return None,
        };
        Some(action.map(|(id, action)| Self::About(kind, parse_id(id), action)))
    }
}

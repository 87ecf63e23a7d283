//! The paths of files, batches, background responses and vector stores.

use crate::names::Kind;
use crate::{file, job, messages, response};
use types::StoredId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Create(Kind),
    List(Kind),
    /// An id in another form names nothing, so it is `None`.
    About(Kind, Option<StoredId>, Action),
    /// The same three for Message Batches.
    CreateMessages,
    ListMessages,
    AboutMessages(Option<StoredId>, Action),
    AboutVectorStore(Option<StoredId>, vectors::call::Call),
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
        if let Some(rest) = path.strip_prefix(messages::PATH) {
            return Self::parse_messages(method, rest);
        }
        if let Some(rest) = path.strip_prefix("/v1/vector_stores/") {
            let parts = Vec::from_iter(rest.splitn(5, '/'));
            let id = vectors::call::parse_id(Kind::VectorStore.prefix(), parts[0]);
            let call = vectors::call::Call::parse(method, &parts[1..])?;
            return Some(call.map(|call| Self::AboutVectorStore(id, call)));
        }
        let mut parts = path.strip_prefix("/v1/")?.splitn(3, '/');
        let (kind, parse_id): (_, fn(&str) -> _) = match parts.next()? {
            "files" => (Kind::File, file::parse_id),
            "batches" => (Kind::Job, job::parse_id),
            "vector_stores" => (Kind::VectorStore, |_| None),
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

    fn parse_messages(method: &str, rest: &str) -> Option<Result<Self, &'static str>> {
        if rest.is_empty() {
            return Some(match method {
                "GET" => Ok(Self::ListMessages),
                "POST" => Ok(Self::CreateMessages),
                _ => Err("GET, POST"),
            });
        }
        let mut parts = rest.strip_prefix('/')?.splitn(2, '/');
        let id = messages::parse_id(parts.next()?);
        let action = match (parts.next(), method) {
            (None, "GET") => Ok(Action::Show),
            (None, "DELETE") => Ok(Action::Delete),
            (None, _) => Err("GET, DELETE"),
            (Some("results"), "GET") => Ok(Action::Download),
            (Some("results"), _) => Err("GET"),
            (Some("cancel"), "POST") => Ok(Action::Cancel),
            (Some("cancel"), _) => Err("POST"),
            (Some(_), _) => return None,
        };
        Some(action.map(|action| Self::AboutMessages(id, action)))
    }
}

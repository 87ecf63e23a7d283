//! What clients get from the API of vector stores.

use crate::call::{BATCH_PREFIX, FILE_PREFIX, PREFIX};
use crate::catalog::{Attachment, Catalog, Failure, Status};
use crate::filter::Attributes;
use crate::request::Settings;
use serde_json::{Value, json};
use types::{StoredId, UnixMs};

/// One result of a search.
#[derive(Debug, Clone, PartialEq)]
pub struct Found {
    pub file_id: String,
    pub filename: String,
    pub attributes: Attributes,
    /// From 0 to 1.
    pub score: f32,
    pub text: String,
}

#[derive(Default, serde::Serialize)]
struct Counts {
    in_progress: usize,
    completed: usize,
    failed: usize,
    cancelled: usize,
    total: usize,
}

impl Status {
    pub const NAMES: [&str; 4] = ["in_progress", "completed", "failed", "cancelled"];

    pub fn name(self) -> &'static str {
        match self {
            Self::InProgress => "in_progress",
            Self::Completed(_) => "completed",
            Self::Failed(_) => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl Failure {
    /// SDKs know only these three.
    fn code(self) -> &'static str {
        match self {
            Self::NotText | Self::NotConverted => "unsupported_file",
            Self::Empty | Self::TooLarge | Self::Gone | Self::Blocked | Self::TooManyChunks => "invalid_file",
            Self::StorageFull
            | Self::OverLimit
            | Self::NoEmbedder
            | Self::NotEmbedded
            | Self::EmbedderChanged
            | Self::Overdue
            | Self::JobLost => "server_error",
        }
    }
}

impl Counts {
    fn new<'a>(attachments: impl Iterator<Item = &'a Attachment>, now: UnixMs) -> Self {
        let mut counts = Self::default();
        for attachment in attachments {
            counts.total += 1;
            match attachment.status_at(now) {
                Status::InProgress => counts.in_progress += 1,
                Status::Completed(_) => counts.completed += 1,
                Status::Failed(_) => counts.failed += 1,
                Status::Cancelled => counts.cancelled += 1,
            }
        }
        counts
    }
}

pub fn vector_store(
    id: &StoredId,
    settings: &Settings,
    catalog: &Catalog,
    ends: UnixMs,
    now: UnixMs,
) -> Value {
    let counts = Counts::new(catalog.files.values(), now);
    let mut object = json!({
        "id": format!("{PREFIX}{id}"),
        "object": "vector_store",
        "created_at": id.created().0 / 1000,
        "name": settings.name,
        "description": settings.description,
        "metadata": settings.metadata,
        "status": if counts.in_progress > 0 { "in_progress" } else { "completed" },
        "file_counts": counts,
        "usage_bytes": catalog.usage_bytes(),
        "last_active_at": catalog.used.0 / 1000,
        "expires_at": ends.0 / 1000,
    });
    if let Some(days) = settings.days {
        object["expires_after"] = json!({"anchor": "last_active_at", "days": days});
    }
    object
}

pub fn file(
    vector_store: &StoredId,
    (id, attachment): (&StoredId, &Attachment),
    attributes: &Attributes,
    now: UnixMs,
) -> Value {
    let status = attachment.status_at(now);
    let last_error = match status {
        Status::Failed(failure) => json!({"code": failure.code(), "message": failure.to_string()}),
        Status::InProgress | Status::Completed(_) | Status::Cancelled => Value::Null,
    };
    json!({
        "id": format!("{FILE_PREFIX}{id}"),
        "object": "vector_store.file",
        "created_at": attachment.job.created().0 / 1000,
        "vector_store_id": format!("{PREFIX}{vector_store}"),
        "status": status.name(),
        "last_error": last_error,
        "usage_bytes": attachment.indexed().map_or(0, |indexed| indexed.bytes),
        "attributes": attributes,
        "chunking_strategy": {"type": "static", "static": attachment.chunking},
    })
}

/// `attachments` are those of its files that the vector store still has.
pub fn file_batch<'a>(
    vector_store: &StoredId,
    id: &StoredId,
    attachments: impl Iterator<Item = &'a Attachment>,
    now: UnixMs,
) -> Value {
    let counts = Counts::new(attachments, now);
    let status = match counts {
        Counts { cancelled: 1.., .. } => "cancelled",
        Counts { in_progress: 1.., .. } => "in_progress",
        Counts { completed: 0, failed: 1.., .. } => "failed",
        Counts { .. } => "completed",
    };
    json!({
        "id": format!("{BATCH_PREFIX}{id}"),
        "object": "vector_store.files_batch",
        "created_at": id.created().0 / 1000,
        "vector_store_id": format!("{PREFIX}{vector_store}"),
        "status": status,
        "file_counts": counts,
    })
}

pub fn file_content(text: &str) -> Value {
    let data = json!([{"type": "text", "text": text}]);
    json!({"object": "vector_store.file_content.page", "data": data, "has_more": false, "next_page": null})
}

pub fn search_results(queries: &[String], found: &[Found]) -> Value {
    let result = |Found { file_id, filename, attributes, score, text }: &Found| {
        json!({
            "file_id": file_id,
            "filename": filename,
            "score": score,
            "attributes": attributes,
            "content": [{"type": "text", "text": text}],
        })
    };
    json!({
        "object": "vector_store.search_results.page",
        "search_query": queries,
        "data": Vec::from_iter(found.iter().map(result)),
        "has_more": false,
        "next_page": null,
    })
}

/// `object` is the type of what is gone.
pub fn deleted(id: &str, object: &str) -> Value {
    json!({"id": id, "object": format!("{object}.deleted"), "deleted": true})
}

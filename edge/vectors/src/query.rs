//! What an edge asks a search replica. Neither the query nor its reply has a text of a file or a question.

use crate::catalog::{AttachmentId, Position};
use crate::filter::Filter;
use crate::rank::{Question, Weights};
use crate::segment::Span;
use serde::{Deserialize, Serialize};

/// Edges and replicas of two releases exchange these, so fields may only be added.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Query {
    /// The URL below which the directories are.
    pub store: String,
    pub vector_stores: Vec<Searched>,
    pub questions: Vec<Question>,
    pub filter: Option<Filter>,
    pub weights: Weights,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Searched {
    pub directory: String,
    /// What the edge has just read. The replica's catalog must be no older.
    pub position: Position,
}

/// Its status is always 200: one tenant's damaged segment must not count against the replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The best first.
    Hits(Vec<Hit>),
    /// This object is missing or damaged. It may just have been removed.
    Lacks(String),
    /// The store fails for this reason.
    Unreadable(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hit {
    /// An index into [`Query::vector_stores`].
    pub vector_store: usize,
    pub attachment: AttachmentId,
    pub span: Span,
    pub cosine: f32,
}

//! What handlers return.

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, Operation};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::ETAG;
use operator::Applied;
use operator::places::Stranded;
use operator::plan::Unconfirmed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::intent::Revision;

/// JSON, with its revision as the `ETag`.
pub(super) struct Versioned<T>(pub(super) Revision, pub(super) T);

/// The same with status 201.
pub(super) struct Created<T> {
    pub(super) result: Versioned<T>,
    pub(super) is_replayed: bool,
}

/// The result of a change.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changed{T}")]
pub(super) struct Changed<T> {
    #[serde(flatten)]
    result: T,
    /// Edges that do not use the change yet.
    unconfirmed_edges: Vec<Unconfirmed>,
    /// Who has lost the last place by it; absent if nobody is known to.
    #[serde(default, skip_serializing_if = "Stranded::is_empty")]
    stranded: Stranded,
}

/// A part of a list.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(super) struct Page<T> {
    items: Vec<T>,
    /// Pass it as `after` for the next page. Null on the last one.
    next: Option<String>,
}

/// How many items a page has at most.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(try_from = "u64")]
#[schemars(inline, extend("minimum" = 1, "maximum" = PageSize::MAX, "default" = PageSize::default().0))]
pub(super) struct PageSize(usize);

impl<T> Changed<T> {
    pub(super) fn new(result: T, Applied { unconfirmed_edges, stranded, .. }: Applied) -> Self {
        Self { result, unconfirmed_edges, stranded }
    }
}

impl<T> Page<T> {
    /// `items` come with their cursors, in order.
    pub(super) fn new<C: ToString>(
        mut items: impl Iterator<Item = (C, T)>,
        PageSize(size): PageSize,
    ) -> Self {
        let (cursors, page): (Vec<C>, _) = items.by_ref().take(size).unzip();
        Self { items: page, next: items.next().and(cursors.last()).map(ToString::to_string) }
    }

    pub(super) fn items_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}

impl PageSize {
    const MAX: usize = 1_000;

    pub(super) fn get(self) -> usize {
        self.0
    }
}

impl Default for PageSize {
    fn default() -> Self {
        Self(100)
    }
}

impl TryFrom<u64> for PageSize {
    type Error = String;

    fn try_from(size: u64) -> Result<Self, String> {
        let size = usize::try_from(size).ok().filter(|size| (1..=Self::MAX).contains(size));
        size.map(Self).ok_or_else(|| format!("must be from 1 to {}", Self::MAX))
    }
}

impl<T: Serialize> IntoResponse for Versioned<T> {
    fn into_response(self) -> Response {
        ([(ETAG, format!("\"{}\"", self.0))], Json(self.1)).into_response()
    }
}

impl<T: Serialize> IntoResponse for Created<T> {
    fn into_response(self) -> Response {
        let replayed = self.is_replayed.then_some([("idempotent-replayed", "true")]);
        (StatusCode::CREATED, replayed, self.result).into_response()
    }
}

macro_rules! described {
    ($($type:ident: $status:literal,)*) => {$(
        impl<T: JsonSchema> OperationOutput for $type<T> {
            type Inner = T;

            fn inferred_responses(
                context: &mut GenContext,
                operation: &mut Operation,
            ) -> Vec<(Option<openapi::StatusCode>, openapi::Response)> {
                let mut response = Json::<T>::operation_response(context, operation).unwrap_or_default();
                response.description += " The header `ETag` has its revision.";
                vec![(Some(openapi::StatusCode::Code($status)), response)]
            }
        }
    )*};
}

described! {
    Versioned: 200,
    Created: 201,
}

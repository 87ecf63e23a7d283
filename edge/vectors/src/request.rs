//! What clients send to the API of vector stores.

use crate::chunks::Chunking;
use crate::filter::{Attributes, Filter, check_attributes};
use crate::rank::{RESULTS_MAX, Weights};
use openai::BadRequest;
use openai::error::parse;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a client has said about a vector store. It is also the stored form, so fields may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub name: String,
    pub description: Option<String>,
    pub metadata: BTreeMap<String, String>,
    /// Its `expires_after`.
    pub days: Option<u32>,
}

/// The fields of a creation or a modification. `Some(None)` clears one.
#[derive(Debug, Default, Deserialize)]
#[serde(default, expecting = "an object")]
pub struct SettingsChange {
    #[serde(deserialize_with = "given")]
    name: Option<Option<String>>,
    #[serde(deserialize_with = "given")]
    description: Option<Option<String>>,
    #[serde(deserialize_with = "given")]
    metadata: Option<Option<BTreeMap<String, String>>>,
    #[serde(deserialize_with = "given")]
    expires_after: Option<Option<ExpiresAfter>>,
}

/// A file that a client attaches.
#[derive(Debug, Clone, PartialEq)]
pub struct NewFile {
    /// As the client has written it.
    pub file_id: String,
    pub attributes: Attributes,
    pub chunking: Chunking,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Search {
    pub queries: Vec<String>,
    pub limit: usize,
    pub filter: Option<Filter>,
    pub weights: Weights,
    pub may_rerank: bool,
    pub score_threshold: f32,
}

impl Settings {
    /// How long after its last use it ends, if its tenant keeps files for this long.
    pub fn lifetime(&self, keep: Duration) -> Duration {
        self.days.map_or(keep, |days| keep.min(days * Duration::from_hours(24)))
    }
}

impl SettingsChange {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        parse(if body.is_empty() { b"{}" } else { body })
    }

    pub fn applied(self, kept: Settings) -> Result<Settings, BadRequest> {
        let is_known = |it: &ExpiresAfter| it.anchor == "last_active_at" && (1..=365).contains(&it.days);
        let expected = "the anchor last_active_at, and from 1 to 365 days";
        require(self.expires_after.iter().flatten().all(is_known), "expires_after", expected)?;
        let settings = Settings {
            name: self.name.map_or(kept.name, Option::unwrap_or_default),
            description: self.description.unwrap_or(kept.description),
            metadata: self.metadata.map_or(kept.metadata, Option::unwrap_or_default),
            days: self.expires_after.map_or(kept.days, |it| it.map(|it| it.days)),
        };
        let fits = |text: &String, most| text.chars().count() <= most;
        require(fits(&settings.name, 256), "name", "at most 256 characters")?;
        require(
            settings.description.iter().all(|it| fits(it, 512)),
            "description",
            "at most 512 characters",
        )?;
        require(
            settings.metadata.len() <= 16
                && settings.metadata.iter().all(|it| fits(it.0, 64) && fits(it.1, 512)),
            "metadata",
            "at most 16 pairs, with keys of up to 64 characters and values of up to 512",
        )?;
        Ok(settings)
    }
}

impl NewFile {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        parse::<WireFile>(body)?.into_file(&Defaults::default())
    }

    /// The files of a file batch or of a new vector store, each once.
    pub fn parse_all(body: &[u8]) -> Result<Vec<Self>, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Wire {
            file_ids: Option<Vec<String>>,
            files: Option<Vec<WireFile>>,
        }
        let body = if body.is_empty() { b"{}" } else { body };
        let Wire { file_ids, files } = parse(body)?;
        let defaults = parse(body)?;
        let by_id = |file_id| WireFile { file_id, attributes: None, chunking_strategy: None };
        let mut files =
            Vec::from_iter(file_ids.into_iter().flatten().map(by_id).chain(files.into_iter().flatten()));
        require(files.len() <= BATCH_FILES_MAX, "file_ids", "at most 2,000 files")?;
        let mut seen = BTreeSet::new();
        files.retain(|file| seen.insert(file.file_id.clone()));
        files.into_iter().map(|file| file.into_file(&defaults)).collect()
    }
}

/// The new attributes of a file.
pub fn parse_attributes(body: &[u8]) -> Result<Attributes, BadRequest> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object")]
    struct Wire {
        #[serde(deserialize_with = "Option::deserialize")]
        attributes: Option<Attributes>,
    }
    let attributes = parse::<Wire>(body)?.attributes.unwrap_or_default();
    check_attributes(&attributes).map(|()| attributes)
}

impl Search {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        let WireSearch { query, max_num_results, filters, ranking_options, rewrite_query } = parse(body)?;
        if rewrite_query == Some(true) {
            let reason = "no model rewrites queries here";
            return Err(BadRequest::NotOffered { param: "rewrite_query".to_owned(), reason });
        }
        let queries = match query {
            Queries::One(query) => vec![query],
            Queries::Several(queries) => queries,
        };
        let fits = |query: &String| !query.trim().is_empty() && query.len() <= QUERY_BYTES_MAX;
        let is_valid = (1..=QUERIES_MAX).contains(&queries.len()) && queries.iter().all(fits);
        require(is_valid, "query", "1 to 5 texts that are not empty, of at most 16 KiB each")?;
        let limit = max_num_results.unwrap_or(10);
        require((1..=RESULTS_MAX).contains(&limit), "max_num_results", "from 1 to 50")?;
        let RankingOptions { ranker, score_threshold, hybrid_search } = ranking_options.unwrap_or_default();
        let score_threshold = score_threshold.unwrap_or(0.0);
        require((0.0..=1.0).contains(&score_threshold), "ranking_options.score_threshold", "from 0 to 1")?;
        let ranker = ranker.as_deref().unwrap_or("auto");
        let is_known = matches!(ranker, "auto" | "none") || ranker.starts_with("default");
        require(is_known, "ranking_options.ranker", "auto or none")?;
        let weights = hybrid_search.unwrap_or_default();
        let both = [weights.embedding_weight, weights.text_weight];
        let are_valid = both.iter().all(|weight| (0.0..=1e6).contains(weight)) && both != [0.0; 2];
        require(are_valid, "ranking_options.hybrid_search", "two weights from 0 on, and not both 0")?;
        let filter = filters.map(Filter::parse).transpose()?;
        Ok(Self { queries, limit, filter, weights, may_rerank: ranker != "none", score_threshold })
    }
}

#[derive(Debug, Deserialize)]
#[serde(expecting = "an object")]
struct ExpiresAfter {
    anchor: String,
    days: u32,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WireFile {
    file_id: String,
    attributes: Option<Attributes>,
    chunking_strategy: Option<Strategy>,
}

/// What holds for the files of a batch that do not say otherwise.
#[derive(Default, Deserialize)]
struct Defaults {
    attributes: Option<Attributes>,
    chunking_strategy: Option<Strategy>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Strategy {
    Auto,
    Static {
        r#static: Option<Chunking>,
        /// OpenAI's guide also has the sizes beside the type.
        #[serde(flatten)]
        beside: Option<Chunking>,
    },
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WireSearch<'a> {
    query: Queries,
    max_num_results: Option<usize>,
    #[serde(borrow)]
    filters: Option<&'a RawValue>,
    ranking_options: Option<RankingOptions>,
    rewrite_query: Option<bool>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a text or a list of texts")]
enum Queries {
    One(String),
    Several(Vec<String>),
}

#[derive(Default, Deserialize)]
#[serde(expecting = "an object")]
struct RankingOptions {
    ranker: Option<String>,
    score_threshold: Option<f32>,
    hybrid_search: Option<Weights>,
}

impl WireFile {
    fn into_file(self, defaults: &Defaults) -> Result<NewFile, BadRequest> {
        let attributes = self.attributes.or_else(|| defaults.attributes.clone()).unwrap_or_default();
        check_attributes(&attributes)?;
        let chunking = match self.chunking_strategy.or(defaults.chunking_strategy) {
            None | Some(Strategy::Auto) => Chunking::AUTO,
            Some(Strategy::Static { r#static, beside }) => r#static.or(beside).unwrap_or_default(),
        };
        let expected =
            "a max_chunk_size_tokens from 100 to 4,096, and a chunk_overlap_tokens of at most half of that";
        require(chunking.is_valid(), "chunking_strategy", expected)?;
        Ok(NewFile { file_id: self.file_id, attributes, chunking })
    }
}

fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

fn require(holds: bool, param: &'static str, expected: &'static str) -> Result<(), BadRequest> {
    if holds { Ok(()) } else { Err(BadRequest::OutOfRange { param, expected }) }
}

/// Enough for a file batch with a few attributes on each file.
pub const BODY_BYTES_MAX: usize = 2 << 20;
/// OpenAI's bound.
const BATCH_FILES_MAX: usize = 2_000;
/// Each is a scan.
const QUERIES_MAX: usize = 5;
const QUERY_BYTES_MAX: usize = 16 << 10;

//! The calls of `file_search`: in vector stores, or in the operator's own database.

use super::{CallContext, Verdict};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::calls::vector_stores;
use crate::features::guards::screen::results::ResultGuard;
use crate::features::vector_search::search::Searcher;
use crate::steps::authorize::Authorized;
use openai::hosted::CallFailure;
use tools::rounds::Call;
use tools::{files, result};
use usage::{Outcome, Record};
use vectors::objects::Found;

impl CallContext {
    pub(super) async fn search_vector_stores(
        &self,
        call: &Call,
        caller: &Authorized,
        guard: &ResultGuard,
        bills: &mut Vec<Record>,
    ) -> (Verdict, Outcome) {
        let mut searcher = self.searcher(caller, guard);
        let found = async {
            let (ids, search) = files::parse_arguments(&call.arguments)?;
            let targets = vector_stores::for_search(&self.edge, caller, &ids).await?;
            searcher.run(targets, &search).await
        };
        let found: Result<_, Refusal> = found.await;
        bills.append(&mut searcher.bills);
        match found {
            Ok(found) => (Verdict::from_files(found), Outcome::Complete),
            Err(refusal) => (Verdict::failed_search(refusal.to_string()), Outcome::Failed),
        }
    }

    /// `text` is what the operator's tool has returned.
    pub(super) async fn read_files(
        &self,
        call: &Call,
        caller: &Authorized,
        text: String,
        guard: &ResultGuard,
    ) -> Verdict {
        let found = parse::work(&caller.tenant, text.len(), move || files::parse_results(&text)).await;
        let Some(found) = found else {
            return Verdict::failed_search(
                "its results are not JSON with file_id, filename and text".to_owned(),
            );
        };
        let limit = files::parse_arguments(&call.arguments).map_or(0, |(_, search)| search.limit);
        let searcher = self.searcher(caller, guard);
        let mut passed = Vec::new();
        for found in found.into_iter().take(limit) {
            match searcher.guarded(found).await {
                Ok(found) => passed.extend(found),
                Err(refusal) => return Verdict::unchecked(&refusal),
            }
        }
        Verdict::from_files(passed)
    }

    fn searcher<'a>(&'a self, caller: &'a Authorized, guard: &'a ResultGuard) -> Searcher<'a> {
        Searcher { edge: &self.edge, caller, guard, user: self.response.user, bills: Vec::new() }
    }
}

impl Verdict {
    fn from_files(found: Vec<Found>) -> Self {
        Self { result: files::success(found), outcome: "succeeded", why: String::new() }
    }

    fn failed_search(why: String) -> Self {
        Self { result: result::failure(CallFailure::Unavailable, &why), outcome: "failed", why }
    }
}

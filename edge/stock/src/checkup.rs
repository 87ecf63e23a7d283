//! What `rhumb node test` asks a server, and what the responses show. [`exchange`] writes the requests and reads the
//! responses, and [`remedies`] names what mends a finding.
//!
//! A model decides what it writes, and a small one never calls a tool. So only what the server rejects, drops or garbles
//! counts against it.

mod exchange;
mod remedies;

pub use exchange::{Exchange, Failure, Prompt, Reply, counting_chat, transfer_chat};
pub use remedies::Software;

use remedies::Symptom;
use serde::Serialize;
use types::{Condition, NodeKey};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    Streams,
    WholeResponses,
    Usage,
    Tools,
    SecondTurn,
    Images,
    Reasoning,
    Resume,
    /// This and the next six are for servers that do not chat.
    Completions,
    Embeddings,
    Rerank,
    Classify,
    Transcriptions,
    Speech,
    ImageGeneration,
    /// Only for models with prefill servers.
    Transfer,
}

types::text_enum! { Check {
    Streams: "streams",
    WholeResponses: "whole-responses",
    Usage: "usage",
    Tools: "tools",
    SecondTurn: "second-turn",
    Images: "images",
    Reasoning: "reasoning",
    Resume: "resume",
    Completions: "completions",
    Embeddings: "embeddings",
    Rerank: "rerank",
    Classify: "classify",
    Transcriptions: "transcriptions",
    Speech: "speech",
    ImageGeneration: "image-generation",
    Transfer: "transfer",
} or UnknownCheck }

impl Check {
    pub fn for_chats() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().take_while(|check| *check != Self::Completions)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the checks are {}", Check::ALL.map(Check::as_str).join(", "))]
pub struct UnknownCheck;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Works,
    /// The server rejects it, or lacks it. Other requests are not affected.
    Unsupported,
    /// The server garbles it, or rejects what every client needs.
    Fails,
    /// Nothing went wrong, and nothing showed that it works.
    Unproven,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub check: Check,
    pub result: Verdict,
    /// It may quote the server, which has seen only the prompts of the test.
    pub detail: String,
    /// The flag or setting that mends it.
    pub fix: Option<&'static str>,
}

pub type Outcome = Result<Reply, Failure>;

/// The result for a stream that was cut short and continued.
#[derive(Debug)]
pub struct Resumed {
    pub has_ids: bool,
    /// `None` if the edge would not try it.
    pub by_ids: Option<Result<(), Failure>>,
    pub by_replay: Result<(), Failure>,
    /// How many other servers have the same engine and weights.
    pub peers: usize,
}

/// Judges the responses of one server.
#[derive(Debug, Clone, Copy)]
pub struct Checkup(pub Software);

impl Checkup {
    /// For streams, whole responses and the second turn.
    pub fn chat(self, check: Check, outcome: &Outcome) -> Finding {
        match outcome {
            Ok(reply) if reply.is_empty() && !reply.is_cut_off() => {
                self.finding(check, Verdict::Unproven, "the response is complete, but empty", None)
            }
            Ok(_) => self.works(check, ""),
            Err(failure) => self.failed(check, failure),
        }
    }

    pub fn skipped(self, check: Check) -> Finding {
        self.finding(check, Verdict::Unproven, "not tried, because no chat request succeeds", None)
    }

    /// In place of the findings about chats, if the server does something else.
    pub fn not_for_chats(self, check: Check) -> Finding {
        self.finding(check, Verdict::Unsupported, "the model does not chat", None)
    }

    pub fn usage(self, stream: &Outcome, whole: &Outcome) -> Finding {
        let is_estimated =
            |outcome: &Outcome| outcome.as_ref().is_ok_and(|reply| reply.prompt_tokens.is_none());
        let lacking = match (is_estimated(stream), is_estimated(whole)) {
            (false, false) => return self.works(Check::Usage, "the server counts the tokens"),
            (true, false) => "streams",
            (false, true) => "non-streaming responses",
            (true, true) => "its responses",
        };
        let detail = format!("the server reports no usage in {lacking}, so bills are estimates");
        self.finding(Check::Usage, Verdict::Unsupported, detail, Some(Symptom::Lacking))
    }

    /// `plain` is the response to the same prompt without tools.
    pub fn tools(self, outcome: &Outcome, plain: &Outcome) -> Finding {
        let found = |verdict, detail: &str, symptom| self.finding(Check::Tools, verdict, detail, symptom);
        let reply = match outcome {
            Ok(reply) => reply,
            Err(failure) => return self.failed(Check::Tools, failure),
        };
        let plain_tokens = plain.as_ref().ok().and_then(|plain| plain.prompt_tokens);
        match reply.has_valid_calls() {
            Some(true) => self.works(Check::Tools, ""),
            Some(false) if !reply.is_cut_off() => {
                found(Verdict::Fails, "a call has a wrong name or invalid arguments", Some(Symptom::Unparsed))
            }
            None if reply.has_call_as_text() => {
                found(Verdict::Fails, "the model's call arrives as text", Some(Symptom::Unparsed))
            }
            None if plain_tokens.is_some() && reply.prompt_tokens == plain_tokens => found(
                Verdict::Unsupported,
                "the server accepts tools, but leaves them out of the prompt",
                Some(Symptom::Dropped),
            ),
            _ => found(Verdict::Unproven, "the server accepts tools, but the model called none", None),
        }
    }

    /// For a model that called no tool by itself. `None` if it still does not.
    pub fn forced_tools(self, reply: &Reply) -> Option<Finding> {
        let detail = "with `tool_choice: required`; the model called none on its own";
        (reply.has_valid_calls() == Some(true)).then(|| self.works(Check::Tools, detail))
    }

    pub fn images(self, outcome: &Outcome) -> Finding {
        match outcome {
            Ok(reply) if reply.names_the_colour() => self.works(Check::Images, ""),
            Ok(_) => {
                let detail = "the server accepts an image, but the model did not name its colour";
                self.finding(Check::Images, Verdict::Unproven, detail, None)
            }
            Err(failure) => self.failed(Check::Images, failure),
        }
    }

    /// For a model that did not name the colour. `None` if it may have seen the image.
    pub fn dropped_image(self, with: &Reply, without: &Reply) -> Option<Finding> {
        let detail = "the server accepts an image, but leaves it out of the prompt";
        (with.prompt_tokens?.abs_diff(without.prompt_tokens?) <= PLACEHOLDER_TOKENS_MAX)
            .then(|| self.finding(Check::Images, Verdict::Unsupported, detail, Some(Symptom::Lacking)))
    }

    pub fn reasoning(self, outcome: &Outcome) -> Finding {
        let found = |verdict, detail: &str, symptom| self.finding(Check::Reasoning, verdict, detail, symptom);
        match outcome {
            Ok(reply) if reply.has_reasoning() => self.works(Check::Reasoning, ""),
            Ok(reply) if reply.has_reasoning_as_text() => {
                found(Verdict::Fails, "the model's reasoning arrives as text", Some(Symptom::Unparsed))
            }
            Ok(reply) if reply.adjusted.contains("reasoning_effort=omitted") => found(
                Verdict::Unsupported,
                "the server rejects `reasoning_effort`, so edges leave it out",
                Some(Symptom::Lacking),
            ),
            Ok(_) => found(
                Verdict::Unproven,
                "the server accepts `reasoning_effort`, but the model did not reason",
                Some(Symptom::Dropped),
            ),
            Err(failure) => self.failed(Check::Reasoning, failure),
        }
    }

    /// `None` if the edge does not keep what a resume needs.
    pub fn resume(self, resumed: &Result<Option<Resumed>, Failure>) -> Finding {
        let found =
            |verdict, detail: &str, symptom| self.finding(Check::Resume, verdict, detail, Some(symptom));
        let Resumed { has_ids, by_ids, by_replay, peers } = match resumed {
            Ok(Some(resumed)) => resumed,
            Ok(None) => {
                return found(Verdict::Unsupported, "the server gives no token ids", Symptom::Lacking);
            }
            Err(failure) => return self.failed(Check::Resume, failure),
        };
        let ways = match (by_ids, by_replay) {
            (Some(Ok(())), Ok(())) => "by token ids and by replay",
            (_, Ok(())) => "by replay",
            (Some(Ok(())), Err(Failure::Differs)) => {
                let detail = "by token ids; a replay, which some requests need, gave other tokens";
                return found(Verdict::Works, detail, Symptom::Varying);
            }
            (_, Err(Failure::Differs)) => {
                return found(Verdict::Unsupported, "a replay gave other tokens", Symptom::Varying);
            }
            (_, Err(failure)) => return self.failed(Check::Resume, failure),
        };
        match (has_ids, peers) {
            (false, _) => found(Verdict::Unsupported, "by replay, but without token ids", Symptom::Inexact),
            (true, 0) => {
                found(Verdict::Works, &format!("{ways}, but no other server is alike"), Symptom::Alone)
            }
            (true, _) => self.works(Check::Resume, ways),
        }
    }

    /// No client reads the responses of a prefill server, so only those that show whether it runs need a fix.
    pub fn at_prefill_server(self, finding: Finding) -> Finding {
        match finding.check {
            Check::Streams | Check::WholeResponses | Check::Transfer => finding,
            _ if finding.result == Verdict::Works => Finding { fix: None, ..finding },
            check => {
                let detail = "a prefill server only computes prompts; test a decode server";
                Finding { fix: None, ..self.finding(check, Verdict::Unproven, detail, None) }
            }
        }
    }

    pub fn no_partner(self, is_prefill: bool) -> Finding {
        let other = if is_prefill { "decode" } else { "prefill" };
        let detail = format!("no {other} server has its zone and version");
        self.finding(Check::Transfer, Verdict::Unsupported, detail, None)
    }

    /// The outcome is false if the decode server counts the tokens that it receives, and has received none.
    pub fn transfer(self, prefill: &NodeKey, decode: &NodeKey, outcome: &Result<bool, Failure>) -> Finding {
        let way = format!("from {prefill} to {decode}");
        let why = match outcome {
            Ok(true) => return self.works(Check::Transfer, &way),
            Ok(false) => "the decode server has computed the prompt itself".to_owned(),
            Err(failure) => failure.to_string(),
        };
        let fix = "give both servers the same weights and KV connector, and open the ports between them";
        Finding {
            fix: Some(fix),
            ..self.finding(Check::Transfer, Verdict::Fails, format!("{way}: {why}"), None)
        }
    }

    fn failed(self, check: Check, failure: &Failure) -> Finding {
        let is_basic = matches!(check, Check::Streams | Check::WholeResponses | Check::SecondTurn);
        let detail = failure.to_string();
        match failure {
            // The first request has shown that the server generates, so it may only be slow or busy.
            _ if failure.is_transient() && check != Check::Streams => {
                self.finding(check, Verdict::Unproven, detail, None)
            }
            Failure::Late => {
                Finding { fix: Condition::Hung.advice(), ..self.finding(check, Verdict::Fails, detail, None) }
            }
            Failure::Server(error) if is_basic => {
                let finding = self.finding(check, Verdict::Fails, detail, Some(Symptom::Lacking));
                let condition = crate::condition::from_error(error.status, &error.body);
                let advice = condition.filter(|_| failure.is_fault()).and_then(Condition::advice);
                Finding { fix: advice.or(finding.fix.filter(|_| !failure.is_transient())), ..finding }
            }
            Failure::Server(_) if !failure.is_fault() => {
                self.finding(check, Verdict::Unsupported, detail, Some(Symptom::Lacking))
            }
            _ => Finding {
                fix: Condition::Failing.advice(),
                ..self.finding(check, Verdict::Fails, detail, None)
            },
        }
    }

    pub fn works(self, check: Check, detail: &str) -> Finding {
        self.finding(check, Verdict::Works, detail, None)
    }

    fn finding(
        self,
        check: Check,
        result: Verdict,
        detail: impl Into<String>,
        symptom: Option<Symptom>,
    ) -> Finding {
        let fix = symptom.and_then(|symptom| remedies::fix(self.0, check, symptom));
        Finding { check, result, detail: detail.into(), fix }
    }
}

/// Ollama leaves `[img-0]` where the image was.
const PLACEHOLDER_TOKENS_MAX: u64 = 16;

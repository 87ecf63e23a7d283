//! Estimates how many tokens a request will use, from earlier requests for the same model version.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use types::{ModelVersion, TenantName};

/// One for all requests of an edge, with an entry for each version.
#[derive(Debug, Default)]
pub(crate) struct Estimates(Mutex<BTreeMap<ModelVersion, Estimate>>);

#[derive(Debug)]
struct Estimate {
    /// Tokens of the prompt per 1,024 bytes of the body. Nine of ten requests have fewer.
    prompt_per_kib: u64,
    /// Tokens of a response whose client set no maximum. Nine of ten responses have fewer.
    output: u64,
    /// Bills go by these where no server counts, so one tenant's prompts must not change those of another.
    usual: BTreeMap<TenantName, Usual>,
}

/// Tokens of a usual prompt per MiB of the body, for each magnitude of its size; 0 if unknown. A short body is mostly JSON,
/// a long one mostly text.
#[derive(Debug, Default)]
struct Usual([u64; MAGNITUDES]);

/// The size of a request's body in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    text: usize,
    /// Audio and images.
    files: usize,
    /// In place of both, for work that is measured in another unit.
    tokens: u64,
}

impl Size {
    pub(crate) fn measure(body: &[u8], file_bytes: usize) -> Self {
        Self { text: body.len() - file_bytes, files: file_bytes, tokens: 0 }
    }

    pub(crate) fn from_tokens(tokens: u64) -> Self {
        Self { tokens, ..Self::default() }
    }

    /// A rough estimate for when the model version is unknown.
    pub(crate) fn tokens(self) -> u64 {
        (self.text / BYTES_PER_TOKEN) as u64
            + (self.files as u64 * FILE_TOKENS_PER_KIB).div_ceil(1024)
            + self.tokens
    }
}

/// What a request may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Expected {
    /// An estimate that most requests stay below.
    pub(crate) likely: Tokens,
    /// The part of it that is not a guess: the least for such a text, and the maximum that the client asked for.
    pub(crate) least: Tokens,
    /// What a server usually counts for such a prompt.
    pub(crate) usual_prompt: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tokens {
    pub(crate) prompt: u64,
    /// The output tokens of all choices together.
    pub(crate) output: u64,
}

impl Expected {
    pub(crate) fn exactly(tokens: Tokens) -> Self {
        Self { likely: tokens, least: tokens, usual_prompt: tokens.prompt }
    }

    /// Leaves out the prompt and the output that an earlier try has paid for.
    pub(crate) fn continue_after(&mut self, output: u64) {
        for tokens in [&mut self.likely, &mut self.least] {
            *tokens = Tokens { prompt: 0, output: tokens.output.saturating_sub(output) };
        }
    }
}

impl Tokens {
    pub(crate) fn total(self) -> u64 {
        self.prompt.saturating_add(self.output)
    }
}

impl Default for Estimate {
    fn default() -> Self {
        Self { prompt_per_kib: 256, output: 256, usual: BTreeMap::new() }
    }
}

impl Estimates {
    pub(crate) fn expected(
        &self,
        (version, tenant): (ModelVersion, &TenantName),
        size: Size,
        max_tokens: Option<u64>,
        choices: u64,
    ) -> Expected {
        let (all, unknown) = (self.all(), Estimate::default());
        let estimate = all.get(&version).unwrap_or(&unknown);
        let per_kib = |bytes: usize, tokens: u64| (bytes as u64).saturating_mul(tokens).div_ceil(1024);
        let tokens = |prompt: u64, output: u64| Tokens {
            prompt: prompt + size.tokens,
            output: output.saturating_mul(choices.max(1)),
        };
        let prompt = per_kib(size.text, estimate.prompt_per_kib) + per_kib(size.files, FILE_TOKENS_PER_KIB);
        Expected {
            likely: tokens(prompt, max_tokens.unwrap_or(estimate.output)),
            least: tokens(per_kib(size.text, PROMPT_PER_KIB_MIN), max_tokens.unwrap_or(0)),
            usual_prompt: estimate
                .usual
                .get(tenant)
                .map_or_else(|| size.tokens(), |usual| usual.prompt(size)),
        }
    }

    /// Learns from what a request has used. `prompt_tokens` is 0 if no server has counted them.
    pub(crate) fn learn(
        &self,
        (version, tenant): (ModelVersion, &TenantName),
        size: Size,
        prompt_tokens: u64,
        output_tokens: Option<u64>,
    ) {
        let mut all = self.all();
        if all.len() >= VERSIONS_MAX && !all.contains_key(&version) {
            return;
        }
        let estimate = all.entry(version).or_default();
        // It is not known how many tokens belong to files.
        if size.text > 0 && size.files == 0 && prompt_tokens > 0 {
            let seen = prompt_tokens.saturating_mul(1024) / size.text as u64;
            estimate.prompt_per_kib =
                approach_90th_percentile(estimate.prompt_per_kib, seen).clamp(PROMPT_PER_KIB_MIN, 2048);
            let per_mib = prompt_tokens.saturating_mul(MIB) / size.text as u64;
            // Otherwise a tenant could teach with white space that its prompts cost nothing.
            let per_mib =
                if size.text < 1024 { per_mib } else { per_mib.max(MIB / (2 * BYTES_PER_TOKEN as u64)) };
            if estimate.usual.len() >= TENANTS_MAX && !estimate.usual.contains_key(tenant) {
                estimate.usual.pop_first();
            }
            let usual = &mut estimate.usual.entry(tenant.clone()).or_default().0[magnitude(size.text)];
            *usual = if *usual == 0 { per_mib } else { (*usual * 7).saturating_add(per_mib) / 8 };
        }
        if let Some(seen) = output_tokens {
            estimate.output = approach_90th_percentile(estimate.output, seen).max(1);
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<ModelVersion, Estimate>> {
        self.0.lock()
    }
}

impl Usual {
    /// Without a prompt of this magnitude, one of the next counts.
    fn prompt(&self, size: Size) -> u64 {
        let at = magnitude(size.text);
        let near = [Some(at), at.checked_sub(1), Some(at + 1)].into_iter().flatten();
        let known = near.filter_map(|at| self.0.get(at)).find(|per_mib| **per_mib > 0);
        match known {
            Some(per_mib) => {
                let text = (size.text as u64).saturating_mul(*per_mib).saturating_add(MIB / 2) / MIB;
                text + Size { text: 0, ..size }.tokens()
            }
            None => size.tokens(),
        }
    }
}

fn magnitude(bytes: usize) -> usize {
    ((usize::BITS - bytes.leading_zeros()) as usize).min(MAGNITUDES - 1)
}

/// Moves nine times as far up as down, so that nine of ten values are below it in the end.
fn approach_90th_percentile(estimate: u64, seen: u64) -> u64 {
    if seen > estimate {
        estimate + ((seen - estimate) * 9).div_ceil(64)
    } else {
        estimate - (estimate - seen) / 64
    }
}

/// For text in most languages.
const BYTES_PER_TOKEN: usize = 4;
/// For text in any language.
const PROMPT_PER_KIB_MIN: u64 = 16;
/// Speech takes about ten tokens a second and an image about a thousand, in models that count them.
const FILE_TOKENS_PER_KIB: u64 = 1;
const MIB: u64 = 1 << 20;
/// Up to the largest body.
const MAGNITUDES: usize = 27;
/// More versions than are served at once.
const VERSIONS_MAX: usize = 4_096;
/// For each version. A tenant that is forgotten begins again with a token for four bytes.
const TENANTS_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_rises_above_most_values() {
        let (estimates, version) =
            (Estimates::default(), (ModelVersion::from_digest([1; 32]), &"acme".parse().unwrap()));
        let mut rng = fastrand::Rng::with_seed(7);
        let size = |text| Size { text, ..Size::default() };
        for _ in 0..3_000 {
            estimates.learn(version, size(1_024), 300, Some(rng.u64(0..1_000)));
        }
        let expected =
            |text, max_tokens, choices| estimates.expected(version, size(text), max_tokens, choices).likely;
        let usual = expected(1_024, None, 1);
        assert!((290..=300).contains(&usual.prompt), "{usual:?}");
        assert!((700..1_000).contains(&usual.output), "{usual:?}");
        assert_eq!(expected(0, Some(10), 3), Tokens { prompt: 0, output: 30 });
        assert_eq!(expected(9, Some(u64::MAX), 128).total(), u64::MAX);
    }

    #[test]
    fn a_prompt_is_estimated_from_what_servers_counted_for_such_prompts() {
        let (estimates, version) =
            (Estimates::default(), (ModelVersion::from_digest([1; 32]), &"acme".parse().unwrap()));
        let usual =
            |text| estimates.expected(version, Size { text, ..Size::default() }, None, 1).usual_prompt;
        assert_eq!(usual(84), 21);
        for text in [80, 84, 90, 84] {
            estimates.learn(version, Size { text, ..Size::default() }, 10, None);
            estimates.learn(version, Size { text: 1_000 * text, ..Size::default() }, 25_000, None);
        }
        assert_eq!([usual(84), usual(70)], [10, 9]);
        assert!((24_000..26_000).contains(&usual(84_000)), "{}", usual(84_000));
        assert_eq!(usual(4_000), 1_000, "nothing is known about such a length");
        estimates.learn(version, Size { text: 84, ..Size::default() }, 0, None);
        assert_eq!(usual(84), 10, "nobody has counted it");
        let (size, other) = (Size { text: 84, ..Size::default() }, "other".parse().unwrap());
        assert_eq!(estimates.expected((version.0, &other), size, None, 1).usual_prompt, 21);
    }

    #[test]
    fn files_are_not_counted_as_text() {
        let text = "To everyone it concerns:".repeat(1_000);
        let image = "iVBORw0KGgo/".repeat(100_000);
        let body = serde_json::json!({ "messages": [
            { "content": [{ "type": "text", "text": text }] },
            { "content": [{ "image_url": { "url": format!("data:image/png;base64,{image}") } }] },
            { "content": [{ "input_audio": { "data": image } }] },
        ] });
        let size_of = |json: &str| {
            Size::measure(json.as_bytes(), openai::Outline::from_body(json.as_bytes()).file_bytes)
        };
        let size = size_of(&body.to_string());
        assert_eq!(size.files, 2 * image.len() + "data:image/png;base64,".len());
        assert!((text.len()..text.len() + 300).contains(&size.text), "{size:?}");
        let escaped = body.to_string().replace('/', "\\/");
        assert_eq!(size_of(&escaped).text, size.text);
        let foreign = format!(r#"{{"content":"{}"}}"#, r"\u4f60\u597d".repeat(1_000));
        assert_eq!(size_of(&foreign).files, 0);
        let (estimates, version) =
            (Estimates::default(), (ModelVersion::from_digest([1; 32]), &"acme".parse().unwrap()));
        let tokens = estimates.expected(version, size, Some(0), 1);
        assert!((8_000..9_000).contains(&tokens.likely.total()), "{tokens:?}");
        assert!(tokens.least.total() < 400, "{tokens:?}");
    }
}

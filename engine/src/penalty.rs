//! Changes logits as the client asks: by a bias for tokens, and by penalties for tokens that came before.

use std::collections::{BTreeMap, BTreeSet};

/// Each logit is changed by one sum, so the order of earlier tokens does not matter.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Penalties {
    pub frequency: f64,
    pub presence: f64,
    pub bias: BTreeMap<u32, f64>,
    /// How often each token was generated. Empty if there are no penalties.
    counts: BTreeMap<u32, u32>,
    /// The repetition penalty, and the tokens of prompt and response.
    repetition: Option<(f64, BTreeSet<u32>)>,
}

impl Penalties {
    pub fn new(frequency: f64, presence: f64, bias: BTreeMap<u32, f64>) -> Self {
        Self { frequency, presence, bias, counts: BTreeMap::new(), repetition: None }
    }

    /// As in transformers and vLLM, this penalty also applies to the tokens of the prompt.
    #[must_use]
    pub fn with_repetition(self, penalty: f64, prompt: &[u32]) -> Self {
        Self { repetition: (penalty != 1.0).then(|| (penalty, prompt.iter().copied().collect())), ..self }
    }

    pub fn count(&mut self, token: u32) {
        if let Some((_, seen)) = &mut self.repetition {
            seen.insert(token);
        }
        if self.frequency != 0.0 || self.presence != 0.0 {
            *self.counts.entry(token).or_default() += 1;
        }
    }

    pub fn apply(&self, logits: &mut [f32]) {
        let mut change = |token: u32, to: &dyn Fn(f64) -> f64| {
            if let Some(logit) = logits.get_mut(token as usize) {
                *logit = to(f64::from(*logit)) as f32;
            }
        };
        for (token, bias) in &self.bias {
            change(*token, &|logit| logit + bias);
        }
        if let Some((penalty, seen)) = &self.repetition {
            for token in seen {
                change(*token, &|logit| if logit > 0.0 { logit / penalty } else { logit * penalty });
            }
        }
        for (token, count) in &self.counts {
            change(*token, &|logit| logit - (f64::from(*count) * self.frequency + self.presence));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequency_counts_and_presence_does_not() {
        let mut penalties = Penalties::new(0.5, 0.25, BTreeMap::from([(3, -100.0)]));
        for token in [0, 1, 0, 0] {
            penalties.count(token);
        }
        let mut logits = [2.0, 2.0, 2.0, 2.0];
        penalties.apply(&mut logits);
        assert_eq!(logits, [0.25, 1.25, 2.0, -98.0]);
    }

    #[test]
    fn repetition_lowers_the_tokens_of_prompt_and_response_once() {
        let mut penalties = Penalties::default().with_repetition(2.0, &[0, 1, 0]);
        penalties.count(2);
        let mut logits = [3.0, -3.0, 3.0, 3.0];
        penalties.apply(&mut logits);
        assert_eq!(logits, [1.5, -6.0, 1.5, 3.0]);
    }
}

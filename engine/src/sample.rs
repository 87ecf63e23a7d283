//! Samples the next token.
//!
//! The result depends only on the logits, the settings, the seed and the position. So a resumed request needs no
//! generator state, and other requests do not change its tokens.

/// The sampling settings of one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Sampler {
    /// 0 = always the best token.
    pub temperature: f64,
    pub top_p: f64,
    /// 0 = all tokens.
    pub top_k: usize,
    /// The least probability of a token, as a share of the highest. It applies before `top_k` and `top_p`.
    pub min_p: f64,
    pub seed: u64,
}

/// The logits are not numbers: the weights or the memory are corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the model computed logits that are not numbers")]
pub struct NotANumber;

impl Sampler {
    /// The token at `position` of the response, counted from 0. Tokens in `forbidden` cannot be drawn.
    pub fn draw(&self, logits: &mut [f32], position: u64, forbidden: &[u32]) -> Result<u32, NotANumber> {
        if logits.iter().any(|logit| logit.is_nan()) {
            return Err(NotANumber);
        }
        for token in forbidden {
            if let Some(logit) = logits.get_mut(*token as usize) {
                *logit = f32::NEG_INFINITY;
            }
        }
        let best = best_of(logits);
        let highest = logits[best as usize];
        if !highest.is_finite() {
            return Err(NotANumber);
        }
        if self.temperature == 0.0 {
            return Ok(best);
        }
        let candidates = self.candidates(logits, highest);
        let sum: f64 = candidates.iter().map(|(_, weight)| weight).sum();
        let mut left = uniform(self.seed, position) * sum;
        for (token, weight) in candidates {
            left -= weight;
            if left < 0.0 {
                return Ok(token);
            }
        }
        // Rounding can leave a remainder after the last weight. The best token is always a valid result.
        Ok(best)
    }

    /// The tokens that can be drawn, with their weights. Best first if the order matters, by id otherwise.
    fn candidates(&self, logits: &[f32], highest: f32) -> Vec<(u32, f64)> {
        let better = |a: &u32, b: &u32| logits[*b as usize].total_cmp(&logits[*a as usize]).then(a.cmp(b));
        let mut tokens: Vec<u32> = (0..logits.len() as u32).collect();
        if self.top_k > 0 && self.top_k < tokens.len() {
            tokens.select_nth_unstable_by(self.top_k, better);
            tokens.truncate(self.top_k);
            tokens.sort_unstable_by(better);
        }
        let weight = |token: u32| libm::exp(f64::from(logits[token as usize] - highest) / self.temperature);
        let mut candidates: Vec<_> = tokens.into_iter().map(|token| (token, weight(token))).collect();
        candidates.retain(|(_, weight)| *weight >= self.min_p);
        if self.top_p < 1.0 {
            let sum: f64 = candidates.iter().map(|(_, weight)| weight).sum();
            // All tokens below this weigh less together than `top_p` leaves out, so they need not be sorted.
            let least = (1.0 - self.top_p) * sum / candidates.len() as f64;
            candidates.retain(|(_, weight)| *weight >= least);
            candidates.sort_unstable_by(|(a, _), (b, _)| better(a, b));
            let mut kept = 0.0;
            let last = candidates.iter().position(|(_, weight)| {
                kept += weight;
                kept >= self.top_p * sum
            });
            candidates.truncate(last.map_or(usize::MAX, |last| last + 1));
        }
        candidates
    }
}

/// The token with the highest logit; of equal ones, the one with the lowest id.
fn best_of(logits: &[f32]) -> u32 {
    let mut best = 0;
    for (token, logit) in logits.iter().enumerate() {
        if *logit > logits[best] {
            best = token;
        }
    }
    best as u32
}

/// In [0, 1), with 53 random bits.
fn uniform(seed: u64, position: u64) -> f64 {
    let mut input = [0; 16];
    input[..8].copy_from_slice(&seed.to_le_bytes());
    input[8..].copy_from_slice(&position.to_le_bytes());
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(&input).as_bytes();
    (u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sampler(temperature: f64, top_p: f64, top_k: usize) -> Sampler {
        Sampler { temperature, top_p, top_k, min_p: 0.0, seed: 7 }
    }

    /// How often each token is sampled.
    fn shares(sampler: &Sampler, logits: &[f32]) -> Vec<f64> {
        let mut counts = vec![0.0; logits.len()];
        for position in 0..DRAWS {
            counts[sampler.draw(&mut logits.to_vec(), position, &[]).unwrap() as usize] += 1.0 / DRAWS as f64;
        }
        counts
    }

    const DRAWS: u64 = 40_000;

    #[test]
    fn draws_follow_the_distribution() {
        let logits: Vec<f32> = [0.1f32, 0.2, 0.3, 0.4].iter().map(|share| share.ln()).collect();
        let close = |shares: Vec<f64>, wanted: [f64; 4]| {
            for (found, wanted) in shares.iter().zip(wanted) {
                assert!((found - wanted).abs() < 0.01, "{shares:?}");
            }
        };
        close(shares(&sampler(1.0, 1.0, 0), &logits), [0.1, 0.2, 0.3, 0.4]);
        close(shares(&sampler(1.0, 1.0, 2), &logits), [0.0, 0.0, 3.0 / 7.0, 4.0 / 7.0]);
        close(shares(&sampler(1.0, 0.69, 0), &logits), [0.0, 0.0, 3.0 / 7.0, 4.0 / 7.0]);
        close(shares(&sampler(0.5, 1.0, 0), &logits), [1.0 / 30.0, 4.0 / 30.0, 9.0 / 30.0, 16.0 / 30.0]);
        close(shares(&sampler(1.0, 0.01, 0), &logits), [0.0, 0.0, 0.0, 1.0]);
        close(
            shares(&Sampler { min_p: 0.6, ..sampler(1.0, 1.0, 0) }, &logits),
            [0.0, 0.0, 3.0 / 7.0, 4.0 / 7.0],
        );
    }

    #[test]
    fn greedy_takes_the_lowest_id_of_the_best() {
        let mut logits = [1.0, 3.0, 3.0, -2.0];
        assert_eq!(sampler(0.0, 1.0, 0).draw(&mut logits, 0, &[]), Ok(1));
        assert_eq!(sampler(0.0, 1.0, 0).draw(&mut logits, 0, &[1]), Ok(2));
    }

    #[test]
    fn logits_that_are_not_numbers_are_an_error() {
        let draw = |logits: &[f32]| sampler(1.0, 1.0, 0).draw(&mut logits.to_vec(), 0, &[0]);
        assert_eq!(draw(&[0.0, f32::NAN]), Err(NotANumber));
        assert_eq!(draw(&[0.0, f32::INFINITY]), Err(NotANumber));
        assert_eq!(draw(&[0.0, f32::NEG_INFINITY]), Err(NotANumber));
    }

    #[test]
    fn random_numbers_are_derived_as_the_protocol_says() {
        let hash = blake3::hash(&[7, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        let first = u64::from_le_bytes(hash.as_bytes()[..8].try_into().unwrap());
        let wanted = first as f64 / 2f64.powi(64);
        assert!((uniform(7, 3) - wanted).abs() < 1e-15);
    }

    proptest! {
        #[test]
        fn top_p_keeps_what_a_whole_sort_would(
            logits in prop::collection::vec(-9f32..9.0, 2..200), top_p in 0.0001f64..1.0,
        ) {
            let highest = logits[best_of(&logits) as usize];
            let mut all = sampler(1.0, 1.0, 0).candidates(&logits, highest);
            all.sort_by(|(a, _), (b, _)| logits[*b as usize].total_cmp(&logits[*a as usize]));
            let sum = |count: usize| all[..count].iter().map(|(_, weight)| weight).sum::<f64>();
            let count = (1..all.len()).find(|count| sum(*count) >= top_p * sum(all.len())).unwrap_or(all.len());
            prop_assert_eq!(&sampler(1.0, top_p, 0).candidates(&logits, highest), &all[..count]);
        }

        #[test]
        fn any_settings_draw_an_allowed_token(
            logits in prop::collection::vec(-30f32..30.0, 2..50), temperature in 0f64..2.0,
            top_p in 0.0001f64..=1.0, top_k in 0..60usize, seed: u64, position: u64,
        ) {
            let sampler = Sampler { temperature, top_p, top_k, min_p: 0.0, seed };
            let token = sampler.draw(&mut logits.clone(), position, &[0]).unwrap();
            prop_assert!(token > 0 && (token as usize) < logits.len());
            prop_assert_eq!(sampler.draw(&mut logits.clone(), position, &[0]), Ok(token));
        }
    }
}

//! The angles of rotary position embeddings, with the roundings of Hugging Face.
//!
//! The functions of the C library are not used, because their last bits differ between machines.

/// How Llama 3 slows its long waves, to reach beyond the context that it was first trained with.
#[derive(Debug, Clone, Copy, PartialEq, serde::Deserialize)]
pub struct Llama3Scaling {
    pub factor: f32,
    pub low_freq_factor: f32,
    pub high_freq_factor: f32,
    pub original_max_position_embeddings: f32,
}

/// The angle per position for each pair in a head.
#[derive(Debug)]
pub struct Frequencies(Vec<f32>);

impl Frequencies {
    /// θ^(-2i/d) for each pair i.
    pub fn new(theta: f64, head_dim: usize, scaling: Option<Llama3Scaling>) -> Self {
        let exponent = |pair: usize| (2 * pair) as f32 / head_dim as f32;
        let plain = (0..head_dim / 2).map(|pair| 1.0 / libm::pow(theta, f64::from(exponent(pair))) as f32);
        Self(plain.map(|frequency| scaling.map_or(frequency, |scaling| scaling.apply(frequency))).collect())
    }

    /// The cosines and sines of every position. The angle is an f32.
    pub fn angles(&self, positions: impl Iterator<Item = usize>) -> (Vec<f32>, Vec<f32>) {
        let angles =
            positions.flat_map(|position| self.0.iter().map(move |it| f64::from(position as f32 * it)));
        angles.map(|angle| (libm::cos(angle) as f32, libm::sin(angle) as f32)).unzip()
    }
}

impl Llama3Scaling {
    pub fn is_valid(&self) -> bool {
        let is_ordered = 0.0 < self.low_freq_factor && self.low_freq_factor < self.high_freq_factor;
        is_ordered && self.factor >= 1.0 && self.original_max_position_embeddings.is_normal()
    }

    /// Waves that turn often within the first context stay, those that turn rarely are slowed, and the rest are blended.
    fn apply(&self, frequency: f32) -> f32 {
        let turns = self.original_max_position_embeddings / (std::f32::consts::TAU / frequency);
        let kept = (turns - self.low_freq_factor) / (self.high_freq_factor - self.low_freq_factor);
        let kept = kept.clamp(0.0, 1.0);
        (1.0 - kept) * frequency / self.factor + kept * frequency
    }
}

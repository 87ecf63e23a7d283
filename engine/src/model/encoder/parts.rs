//! The parts of an encoder that compute each token by itself.

use super::config::Config;
use super::layout::{Layout, PoolerActivation, Projections};
use crate::backend::cpu::Cpu;
use crate::model::weights::{Packed, Place, Weights, WeightsError};

/// The threads and the matrices with which some rows are computed.
#[derive(Clone, Copy)]
pub struct Pass<'a> {
    pub cpu: &'a Cpu,
    pub packed: &'a Packed,
}

#[derive(Debug)]
pub struct Layer {
    /// Whether a norm comes before its block, instead of after the sum with its result.
    normalizes_first: bool,
    /// `None` in the first layer if norms come first, because the embeddings have just had theirs.
    attention_norm: Option<Norm>,
    /// They make queries, keys and values.
    pub projections: [Dense; 3],
    output: Dense,
    mlp_norm: Norm,
    up: Dense,
    gate: Option<Dense>,
    down: Dense,
}

/// Makes logits of a text's pooled state.
#[derive(Debug)]
pub struct Classifier {
    pooler: Dense,
    activation: PoolerActivation,
    norm: Option<Norm>,
    output: Dense,
}

#[derive(Debug)]
pub struct Dense {
    matrix: Place,
    bias: Option<Vec<f32>>,
}

#[derive(Debug)]
pub struct Norm {
    weight: Vec<f32>,
    bias: Option<Vec<f32>>,
    epsilon: f32,
}

impl Layer {
    pub fn load(
        weights: &mut Weights,
        layout: &Layout,
        config: &Config,
        number: usize,
    ) -> Result<Self, WeightsError> {
        let Config { hidden, intermediate, biases, .. } = *config;
        let name = |part: &str| format!("{}.{number}.{part}", layout.layers);
        let [query, key, value] = match layout.projections {
            Projections::Apart(parts) => parts.map(name),
            Projections::Stacked(part) => weights.unstack(&name(part), [hidden, hidden])?,
        };
        let (up, gate) = if layout.is_gated {
            let [up, gate] = weights.unstack(&name(layout.up), [intermediate, hidden])?;
            (up, Some(gate))
        } else {
            (name(layout.up), None)
        };
        let normalizes_first = layout.final_norm.is_some();
        let attention_norm = if normalizes_first && number == 0 {
            None
        } else {
            Some(Norm::load(weights, &name(layout.attention_norm), config)?)
        };
        let mut square = |name: &str| Dense::load(weights, name, [hidden, hidden], biases.attention);
        let projections = [square(&query)?, square(&key)?, square(&value)?];
        let output = square(&name(layout.output))?;
        let mut wide = |name: String| Dense::load(weights, &name, [intermediate, hidden], biases.mlp);
        Ok(Self {
            normalizes_first,
            attention_norm,
            projections,
            output,
            up: wide(up)?,
            gate: gate.map(wide).transpose()?,
            down: Dense::load(weights, &name(layout.down), [hidden, intermediate], biases.mlp)?,
            mlp_norm: Norm::load(weights, &name(layout.mlp_norm), config)?,
        })
    }

    /// The queries, keys and values of some rows.
    pub fn project(&self, pass: Pass<'_>, x: &[f32]) -> [Vec<f32>; 3] {
        let normed =
            self.attention_norm.as_ref().filter(|_| self.normalizes_first).map(|norm| norm.of(pass, x));
        self.projections.each_ref().map(|dense| dense.apply(pass, normed.as_deref().unwrap_or(x)))
    }

    /// The next states of some rows, from what attention has found for them.
    pub fn finish(&self, pass: Pass<'_>, x: &[f32], attended: &[f32]) -> Vec<f32> {
        let mut state = self.output.apply(pass, attended);
        pass.cpu.add(&mut state, x);
        if self.normalizes_first {
            let fed = self.feed_forward(pass, &self.mlp_norm.of(pass, &state));
            pass.cpu.add(&mut state, &fed);
            return state;
        }
        if let Some(norm) = &self.attention_norm {
            norm.apply(pass, &mut state);
        }
        let fed = self.feed_forward(pass, &state);
        pass.cpu.add(&mut state, &fed);
        self.mlp_norm.apply(pass, &mut state);
        state
    }

    fn feed_forward(&self, pass: Pass<'_>, x: &[f32]) -> Vec<f32> {
        let mut wide = self.up.apply(pass, x);
        pass.cpu.gelu(&mut wide);
        if let Some(gate) = &self.gate {
            for (number, factor) in wide.iter_mut().zip(gate.apply(pass, x)) {
                *number *= factor;
            }
        }
        self.down.apply(pass, &wide)
    }
}

impl Classifier {
    pub fn load(
        weights: &mut Weights,
        layout: &Layout,
        config: &Config,
        labels: usize,
    ) -> Result<Self, WeightsError> {
        Ok(Self {
            pooler: Dense::load(weights, layout.pooler, [config.hidden; 2], config.biases.pooler)?,
            activation: layout.pooler_activation,
            norm: layout.pooler_norm.map(|name| Norm::load(weights, name, config)).transpose()?,
            output: Dense::load(weights, layout.classifier, [labels, config.hidden], true)?,
        })
    }

    pub fn apply(&self, pass: Pass<'_>, pooled: &[f32]) -> Vec<f32> {
        let mut x = self.pooler.apply(pass, pooled);
        match self.activation {
            PoolerActivation::Tanh => x = x.into_iter().map(libm::tanhf).collect(),
            PoolerActivation::Relu => x = x.into_iter().map(|x| if x < 0.0 { 0.0 } else { x }).collect(),
            PoolerActivation::Gelu => pass.cpu.gelu(&mut x),
        }
        if let Some(norm) = &self.norm {
            norm.apply(pass, &mut x);
        }
        self.output.apply(pass, &x)
    }
}

impl Dense {
    fn load(
        weights: &mut Weights,
        stem: &str,
        [features, inputs]: [usize; 2],
        has_bias: bool,
    ) -> Result<Self, WeightsError> {
        let matrix = weights.matrix(&format!("{stem}.weight"), features, inputs)?;
        let bias = has_bias.then(|| weights.vector(&format!("{stem}.bias"), features)).transpose()?;
        Ok(Self { matrix, bias })
    }

    pub fn apply(&self, Pass { cpu, packed }: Pass<'_>, x: &[f32]) -> Vec<f32> {
        let mut out = cpu.matmul(x, packed.matrix(&self.matrix));
        if let Some(bias) = &self.bias {
            cpu.add(&mut out, bias);
        }
        out
    }
}

impl Norm {
    pub fn load(weights: &mut Weights, stem: &str, config: &Config) -> Result<Self, WeightsError> {
        let mut vector = |name| weights.vector(&format!("{stem}.{name}"), config.hidden);
        let weight = vector("weight")?;
        let bias = config.biases.norms.then(|| vector("bias")).transpose()?;
        Ok(Self { weight, bias, epsilon: config.epsilon })
    }

    pub fn apply(&self, Pass { cpu, .. }: Pass<'_>, x: &mut [f32]) {
        cpu.layer_norm(x, &self.weight, self.epsilon);
        if let Some(bias) = &self.bias {
            cpu.add(x, bias);
        }
    }

    pub fn of(&self, pass: Pass<'_>, x: &[f32]) -> Vec<f32> {
        let mut normed = x.to_vec();
        self.apply(pass, &mut normed);
        normed
    }
}

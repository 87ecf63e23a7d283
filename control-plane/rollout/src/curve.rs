//! How a time grows with the number of requests that a replica runs. Each request adds a like amount to a step of an
//! engine, so a straight line fits.

#[derive(Debug, Clone, Copy)]
pub(crate) struct Curve {
    /// The mean number of running requests among the samples.
    running: f64,
    /// By what part of the mean time one more request may add to it.
    growth: f64,
}

impl Curve {
    /// Fits at least three samples, each a number of running requests and a time.
    ///
    /// It takes the steepest line that they leave plausible, since it is used beyond them. The steepest of all is that of an
    /// engine which gains nothing from a batch.
    pub(crate) fn from_samples(samples: &[(f64, f64)]) -> Self {
        let count = samples.len() as f64;
        let running = samples.iter().map(|it| it.0).sum::<f64>() / count;
        let time = samples.iter().map(|it| it.1).sum::<f64>() / count;
        let sum = |term: &dyn Fn(f64, f64) -> f64| {
            samples.iter().map(|it| term(it.0 - running, it.1 - time)).sum::<f64>()
        };
        let spread = sum(&|x, _| x * x);
        let steepest = 1.0 / running;
        if spread < 0.5 || time <= 0.0 {
            return Self { running, growth: steepest };
        }
        let slope = sum(&|x, y| x * y) / spread;
        let error = (sum(&|x, y| (y - slope * x).powi(2)) / (count - 2.0) / spread).sqrt();
        Self { running, growth: ((slope + STANDARD_ERRORS * error) / time).clamp(0.0, steepest) }
    }

    /// How many times as long as usual it may take at this load. Less load demands no more speed.
    pub(crate) fn factor_at(self, running: f64) -> f64 {
        1.0 + self.growth * (running - self.running).max(0.0)
    }
}

const STANDARD_ERRORS: f64 = 2.0;

//! The tests of the judge. The two sequential ones may be looked at after every event without a correction for that, because each is a
//! likelihood ratio: while its hypothesis holds, it ever reaches 1/α with a chance of at most α (Ville's inequality).

/// Tests whether bad events fall on the new version more often than its share explains. The idea is from Lindon and
/// Malek, arXiv 2011.03567. It needs no rate of either version, so whatever hits both alike does not move it.
#[derive(Debug, Clone)]
pub(crate) struct Worse {
    /// The logarithm of the likelihood ratio, for each of [`TIMES_AS_BAD`].
    logs: [f64; TIMES_AS_BAD.len()],
    alpha: f64,
}

/// Attempts, and the bad ones among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) attempts: u64,
    pub(crate) bad: u64,
}

impl Worse {
    pub(crate) fn new(alpha: f64) -> Self {
        Self { logs: Default::default(), alpha }
    }

    /// `share` is the chance that a bad event is the new version's if both are equally good. Events may be fractions.
    pub(crate) fn add(&mut self, share: f64, new: f64, old: f64) {
        for (log, times) in self.logs.iter_mut().zip(TIMES_AS_BAD) {
            *log += new * times.ln() - (new + old) * (1.0 + share * (times - 1.0)).ln();
        }
    }

    pub(crate) fn is_proven(&self) -> bool {
        mean_of_exp(&self.logs) * self.alpha >= 1.0
    }
}

impl Rate {
    pub(crate) fn share(self) -> f64 {
        self.bad.min(self.attempts) as f64 / self.attempts.max(1) as f64
    }
}

/// Whether it is shown that the new rate is below one and a half times the old one, plus `tolerance`. Without that
/// addition, two versions that never fail could not be told to be alike.
pub(crate) fn is_tolerable(new: Rate, old: f64, tolerance: f64) -> bool {
    let limit = 1.5 * old + tolerance;
    if limit >= 1.0 {
        return true;
    }
    let (bad, good) = (new.bad as f64, new.attempts.saturating_sub(new.bad) as f64);
    let logs = [0.0, 0.25, 0.5, 0.75].map(|towards_limit| {
        let rate = (old + (limit - old) * towards_limit).max(f64::EPSILON);
        bad * (rate / limit).ln() + good * ((1.0 - rate) / (1.0 - limit)).ln()
    });
    mean_of_exp(&logs) * PASSING_ALPHA >= 1.0
}

/// A sign test: whether the cases on which two versions differ go against the new one so often that chance does not
/// explain it.
pub(crate) fn loses_more(losses: u32, wins: u32) -> bool {
    let all = f64::from(losses) + f64::from(wins);
    // The logarithm of the chance of 0 wins, of 1 win, and so on.
    let next = |log: &mut f64, won: u32| {
        Some(std::mem::replace(log, *log + ((all - f64::from(won)) / f64::from(won + 1)).ln()))
    };
    (0..=wins).scan(-all * 2_f64.ln(), next).map(f64::exp).sum::<f64>() <= EVALUATION_ALPHA
}

fn mean_of_exp(logs: &[f64]) -> f64 {
    logs.iter().map(|log| log.exp()).sum::<f64>() / logs.len() as f64
}

/// From a slight regression to a broken version. Their mean is a likelihood ratio too.
const TIMES_AS_BAD: [f64; 4] = [1.5, 3.0, 10.0, 50.0];
/// For one step. A bad version would have to pass them all.
const PASSING_ALPHA: f64 = 0.05;
const EVALUATION_ALPHA: f64 = 0.01;

#[cfg(test)]
mod tests {
    use super::*;

    /// The pairs are the critical values in tables of the one-sided test.
    #[test]
    fn the_sign_test_has_its_critical_values() {
        for (losses, wins) in [(7, 0), (16, 4), (63, 37), (1_053, 947)] {
            assert!(loses_more(losses, wins) && !loses_more(losses - 1, wins + 1), "{losses} to {wins}");
        }
        assert!(!loses_more(0, 0) && !loses_more(6, 0));
    }

    #[test]
    fn passing_takes_attempts_and_no_excess_of_bad_ones() {
        let passes = |new: (u64, u64), old: (u64, u64)| {
            let rate = |(bad, attempts)| Rate { attempts, bad };
            is_tolerable(rate(new), rate(old).share(), 0.01)
        };
        assert!(
            !passes((0, 0), (0, 10_000)) && !passes((0, 300), (0, 10_000)) && passes((0, 400), (0, 10_000))
        );
        assert!(passes((50, 1_000), (500, 10_000)), "both are equally bad");
        assert!(!passes((1_100, 100_000), (0, 10_000)) && !passes((10_000, 100_000), (500, 10_000)));
        assert!(passes((0, 20), (1_000, 1_000)), "it mends a version that is broken");
    }
}

//! Repeats measurements, and sums them up.
//!
//! # Invariants
//! 1. Every subject is measured once before any is measured again, so noise on the machine affects
//!    all subjects alike.

use futures_util::FutureExt as _;

use crate::BenchResult;
use crate::report::median;

/// What was measured of one subject, in the order of the rounds.
#[derive(Debug)]
pub struct Series<S>(pub Vec<S>);

impl<S> Series<S> {
    /// The median of a figure over the rounds. NaN without a round.
    pub fn median(&self, figure: impl Fn(&S) -> f64) -> f64 {
        median(self.0.iter().map(figure))
    }
}

/// Measures each subject in each round, and returns a series for each subject. The first failure
/// ends all rounds.
pub async fn in_turns<T, S>(
    rounds: u32,
    subjects: &[T],
    mut measure: impl AsyncFnMut(&T) -> BenchResult<S>,
) -> BenchResult<Vec<Series<S>>> {
    let mut all = Vec::from_iter(subjects.iter().map(|_| Series(Vec::new())));
    for _ in 0..rounds {
        for (subject, series) in subjects.iter().zip(&mut all) {
            series.0.push(measure(subject).await?);
        }
    }
    Ok(all)
}

/// Does what [`in_turns`] does, for a program without an async runtime.
pub fn in_turns_blocking<T, S>(
    rounds: u32,
    subjects: &[T],
    mut measure: impl FnMut(&T) -> BenchResult<S>,
) -> BenchResult<Vec<Series<S>>> {
    let all = in_turns(rounds, subjects, async |subject| measure(subject));
    all.now_or_never().expect("a blocking measurement never yields")
}

#[cfg(test)]
#[test]
fn subjects_take_turns_and_each_has_its_own_series() {
    let mut turn = 0.0;
    let measure = |base: &f64| {
        turn += 1.0;
        Ok(base + turn)
    };
    let all = in_turns_blocking(3, &[0.0, 100.0], measure).unwrap();
    assert_eq!(all[0].0, [1.0, 3.0, 5.0]);
    assert_eq!(all[1].median(|value| *value), 104.0);
}

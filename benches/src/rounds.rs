//! Repeats measurements.
//!
//! # Invariants
//! 1. Every subject is measured once before any is measured again, so noise on the machine affects
//!    all subjects alike.

use crate::BenchResult;

/// Measures each subject in each round, and returns a series for each subject. The first failure
/// ends all rounds.
pub fn in_turns<T, S>(
    rounds: u32,
    subjects: &[T],
    mut measure: impl FnMut(&T) -> BenchResult<S>,
) -> BenchResult<Vec<Vec<S>>> {
    let mut all = Vec::from_iter(subjects.iter().map(|_| Vec::new()));
    for _ in 0..rounds {
        for (subject, series) in subjects.iter().zip(&mut all) {
            series.push(measure(subject)?);
        }
    }
    Ok(all)
}

#[cfg(test)]
#[test]
fn subjects_take_turns_and_each_has_its_own_series() {
    let mut turn = 0.0;
    let measure = |base: &f64| {
        turn += 1.0;
        Ok(base + turn)
    };
    let all = in_turns(3, &[0.0, 100.0], measure).unwrap();
    assert_eq!(all, [[1.0, 3.0, 5.0], [102.0, 104.0, 106.0]]);
}

//! What reports share: medians, short numbers, and goals.

use std::fmt;

use serde::Serialize;

/// A figure to be reached, with what was measured.
#[derive(Clone, Debug, Serialize)]
pub struct Goal {
    what: String,
    /// The figure.
    pub measured: f64,
    /// `"at most"` or `"at least"`.
    bound: &'static str,
    goal: f64,
    /// Whether the goal was reached.
    pub reached: bool,
}

impl Goal {
    /// A goal with an upper limit. `None` if nothing was measured.
    #[must_use]
    pub fn at_most(what: &str, goal: f64, measured: Option<f64>) -> Option<Self> {
        measured.map(|measured| Self {
            what: what.to_owned(),
            measured,
            bound: "at most",
            goal,
            reached: measured <= goal,
        })
    }

    /// A goal with a lower limit. `None` if nothing was measured.
    #[must_use]
    pub fn at_least(what: &str, goal: f64, measured: Option<f64>) -> Option<Self> {
        measured.map(|measured| Self {
            what: what.to_owned(),
            measured,
            bound: "at least",
            goal,
            reached: measured >= goal,
        })
    }

    /// Prints all goals for a person.
    pub fn print(goals: &[Self]) {
        if !goals.is_empty() {
            println!("\nGoals");
        }
        goals.iter().for_each(|goal| println!("{goal}"));
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reached = if self.reached { "reached" } else { "MISSED" };
        let (measured, wanted) = (short(self.measured), short(self.goal));
        let (what, bound) = (&self.what, self.bound);
        write!(
            f,
            "  {what:<56}{measured:>9}  {bound} {wanted:<6} {reached}"
        )
    }
}

/// The samples of each key, in the order in which keys first came.
pub fn by_key<K: PartialEq, S>(samples: &[S], key: impl Fn(&S) -> K) -> Vec<(K, Vec<&S>)> {
    let mut groups: Vec<(K, Vec<&S>)> = Vec::new();
    for sample in samples {
        let key = key(sample);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(sample),
            None => groups.push((key, vec![sample])),
        }
    }
    groups
}

/// The middle value; of an even number of values, the mean of the middle two. NaN if there is none.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

/// A number with at most four characters before its unit.
#[must_use]
pub fn short(number: f64) -> String {
    match number {
        n if n >= 1e6 => format!("{:.2} M", n / 1e6),
        n if n >= 1e4 => format!("{:.0} k", n / 1e3),
        n => format!("{n:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_of_an_even_number_is_between_the_middle_two() {
        assert!((median([4.0, 1.0, 2.0, 9.0]) - 3.0).abs() < 1e-9);
        assert!(median([]).is_nan());
    }

    #[test]
    fn a_goal_is_reached_at_its_bound_and_absent_without_a_measurement() {
        let reached = |goal: Option<Goal>| goal.map(|goal| goal.reached);
        assert_eq!(reached(Goal::at_most("a", 1.0, Some(1.0))), Some(true));
        assert_eq!(reached(Goal::at_least("a", 1.0, Some(0.9))), Some(false));
        assert_eq!(reached(Goal::at_least("a", 1.0, None)), None);
        let missed = Goal::at_most("a", 1.0, Some(20_000.0)).unwrap();
        assert!(missed.to_string().ends_with("20 k  at most 1.00   MISSED"));
    }

    #[test]
    fn samples_are_grouped_in_the_order_in_which_they_came() {
        let groups = by_key(&[3, 1, 5, 2], |n| n % 2);
        assert_eq!(groups, [(1, vec![&3, &1, &5]), (0, vec![&2])]);
    }
}

//! Counts with their nouns, for the messages that people read.

use std::fmt::Display;

/// A number with a noun whose plural ends in "s": "1 range", "0 ranges", "2 other servers".
pub fn count(number: impl Display, noun: &str) -> String {
    count_with(number, noun, &format!("{noun}s"))
}

/// A number with the words that agree with it. Use it for an irregular noun, or if a verb follows:
/// "1 copy" and "2 copies", or "1 segment lacks" and "2 segments lack".
pub fn count_with(number: impl Display, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    format!("{number} {}", if number == "1" { singular } else { plural })
}

#[cfg(test)]
#[test]
fn only_one_takes_the_singular() {
    assert_eq!([0, 1, 11].map(|it| count(it, "range")), ["0 ranges", "1 range", "11 ranges"]);
    assert_eq!([1, 2].map(|it| count_with(it, "copy", "copies")), ["1 copy", "2 copies"]);
}

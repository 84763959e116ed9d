//! The patterns of `KEYS` and `SCAN`.

/// Whether `text` fits a pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`.
#[must_use]
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Only the last star is ever tried again, so the time is the product of the two lengths at worst.
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        match (pattern, text) {
            ([b'*', rest @ ..], _) => (star, pattern) = (Some((rest, text)), rest),
            (_, []) => return pattern.is_empty(),
            (_, [byte, after @ ..]) => match (first(pattern, *byte), star) {
                (Some(rest), _) => (pattern, text) = (rest, after),
                (None, Some((rest, [_, later @ ..]))) => {
                    (star, pattern, text) = (Some((rest, later)), rest, later);
                }
                (None, _) => return false,
            },
        }
    }
}

/// The rest of the pattern, if its first item fits the byte.
fn first(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => in_class(class, byte, false),
        [b'[', class @ ..] => in_class(class, byte, true),
        [b'\\', wanted, rest @ ..] | [wanted, rest @ ..] => (*wanted == byte).then_some(rest),
        [] => None,
    }
}

fn in_class(mut class: &[u8], byte: u8, wanted: bool) -> Option<&[u8]> {
    let mut is_inside = false;
    loop {
        let (one, other, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (is_inside == wanted).then_some(rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [one, b'-', other, rest @ ..] => (one, other, rest),
            [one, rest @ ..] => (one, one, rest),
        };
        is_inside |= (one.min(other)..=one.max(other)).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
#[test]
fn patterns_fit_as_in_redis() {
    let fits = |pattern: &str, text: &str| matches(pattern.as_bytes(), text.as_bytes());
    assert!(
        fits("*", "")
            && fits("h?l*o*", "hello")
            && fits("[^e][b-a]\\*", "ab*")
            && fits("*ab", "aab")
    );
    assert!(
        !fits("", "a") && !fits("h[^e]llo", "hello") && !fits("a\\*", "ab") && !fits("a?", "a")
    );
    assert!(!fits(&format!("{}b", "a*".repeat(50)), &"a".repeat(5_000)));
}

//! Sizes and durations as people write them: `64MiB`, `200ms`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use ramkeep_monitor::figures::size_text;
use ramkeep_wire::limits::{MAX_VALUE, MIN_SEGMENT_SIZE, SEGMENT_SIZE};

/// The longest time to live: 100 years. Masters would shorten one that overflows their clock.
const MAX_TTL: Duration = Duration::from_hours(36_525 * 24);

/// Parses a segment size, for clap.
pub fn segment_size(text: &str) -> Result<u32, String> {
    let Size(size) = text.parse()?;
    let possible = MIN_SEGMENT_SIZE as u64..=SEGMENT_SIZE as u64;
    match u32::try_from(size) {
        Ok(size) if possible.contains(&size.into()) && size.is_power_of_two() => Ok(size),
        _ => Err("a segment has 2MiB, 4MiB or 8MiB".to_owned()),
    }
}

/// Parses the sizes of values, for clap: `N`, or `MIN..MAX` with both included.
pub fn value_sizes(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let limit = Size(MAX_VALUE as u64);
    match (min.parse::<Size>()?, max.parse::<Size>()?) {
        (min, max) if min > max => Err("write the smaller size first".to_owned()),
        (_, max) if max > limit => Err(format!("a value has at most {limit}")),
        (min, max) => Ok(min.0 as usize..=max.0 as usize),
    }
}

/// The value of a flag that takes a size or `auto`, such as `--ram`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeOrAuto {
    Auto,
    Size(Size),
}

impl FromStr for SizeOrAuto {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => text.parse().map(Self::Size).map_err(|why| format!("{why}; or write auto")),
        }
    }
}

/// A number of bytes. As text, a unit with an `i` is a power of 1,024 and any other a power of 1,000.
/// Case does not matter, and the `B` may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const ADVICE: &str = "write a size as 64MiB, 1.5GiB, 1G or a whole number of bytes";
        let text: String = text.split_whitespace().collect();
        // `1.5` lacks its unit, and `1.000` may mean a thousand.
        if text.contains('.') && !text.contains(|character| "kKmMgGtTpPeE".contains(character)) {
            return Err(ADVICE.to_owned());
        }
        match parse_size::parse_size(text.trim_prefix('+')) {
            Ok(bytes) => Ok(Self(bytes)),
            Err(parse_size::Error::PosOverflow) => Err("size is too large".to_owned()),
            Err(_) => Err(ADVICE.to_owned()),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&size_text(self.0))
    }
}

/// Parses a duration, for clap.
pub fn duration(text: &str) -> Result<Duration, String> {
    ramkeep_time_text::parse_duration(text)
        .map_err(|error| format!("write a duration as 200ms, 10s or 5min ({error})"))
}

/// The shortest time over which a rate is measured.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Parses the time over which a rate is measured, for clap.
pub fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration(text)?;
    let min = ramkeep_time_text::format_duration(MIN_INTERVAL);
    let advice = || format!("at least {min} are needed");
    (interval >= MIN_INTERVAL).then_some(interval).ok_or_else(advice)
}

/// Parses a time to live, for clap.
pub fn time_to_live(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    let max = ramkeep_time_text::format_duration(MAX_TTL);
    let advice = || format!("at most {max} are allowed; an object without a time to live stays");
    (ttl <= MAX_TTL).then_some(ttl).ok_or_else(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_units() {
        assert_eq!("64MiB".parse(), Ok(Size(64 << 20)));
        assert_eq!("1 GB".parse(), Ok(Size(1_000_000_000)));
        assert_eq!("17".parse(), Ok(Size(17)));
        assert!("64 MiBs".parse::<Size>().is_err());
        assert!("-1MiB".parse::<Size>().is_err());
        assert!("99999999999TiB".parse::<Size>().is_err());
    }

    #[test]
    fn a_unit_with_an_i_is_binary_and_any_other_is_decimal() {
        for (texts, bytes) in [
            (&["1G", "1g", "1gb", "1GB", "1Gb", "1000M"][..], 1_000_000_000),
            (&["512Mi", "512mib", "512MIB", "0.5GiB"], 512 << 20),
            (&["1.5GiB", " 1.5\u{a0}Gi\n"], 3 << 29),
            (&["1TB", "1T"], 1_000_000_000_000),
            (&["2k", "2kB", "2KB", "+2000", "2_000 B"], 2_000),
            (&["18446744073709551615"], u64::MAX),
        ] {
            for text in texts {
                assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
            }
        }
        for text in ["", "G", "1,5G", "1.5", "1.000B", "1.2.3G", "1GG", "max"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_written_as_they_are_read() {
        for text in ["64MiB", "3GiB", "17B"] {
            assert_eq!(text.parse::<Size>().map(|size| size.to_string()), Ok(text.to_owned()));
        }
        assert_eq!(Size(1536).to_string(), "1.5KiB");
    }
}

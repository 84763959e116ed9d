//! Durations and times as text: `1h 30m`, and `2026-03-01T12:00:00Z`.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! # Invariants
//! 1. A formatted duration parses as the same duration. `ramkeep up` passes its settings to its
//!    processes in this way.
//! 2. Every unit has a fixed length, and every time is in UTC. No clock or time zone is read.
#![forbid(unsafe_code)]

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::friendly::SpanParser;

const DAY: Duration = Duration::from_hours(24);
/// An average month: 30.44 days.
const MONTH: Duration = Duration::from_secs(2_630_016);
/// An average year: 365.25 days.
const YEAR: Duration = Duration::from_secs(31_557_600);

/// The units of a formatted duration: the length, the name for one, and the name for several.
const UNITS: [(Duration, &str, &str); 9] = [
    (YEAR, "year", "years"),
    (MONTH, "month", "months"),
    (DAY, "day", "days"),
    (Duration::from_hours(1), "h", "h"),
    (Duration::from_mins(1), "m", "m"),
    (Duration::from_secs(1), "s", "s"),
    (Duration::from_millis(1), "ms", "ms"),
    (Duration::from_micros(1), "us", "us"),
    (Duration::from_nanos(1), "ns", "ns"),
];

/// Parses a duration such as `200ms`, `1.5h` or `2d 12h`. Only `0` needs no unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    // jiff takes a comma as a decimal point, so `1,000ms` would be one millisecond.
    if text.contains(',') {
        return Err("a comma is ambiguous".to_owned());
    }
    let mut span = SpanParser::new().parse_span(text).map_err(|error| error.to_string())?;
    if span.is_negative() {
        return Err("a duration cannot be negative".to_owned());
    }
    // jiff needs a date to know the length of these units, so they are added apart from the others.
    let calendar = YEAR * u32::from(span.get_years().unsigned_abs())
        + MONTH * span.get_months().unsigned_abs()
        + DAY * (7 * span.get_weeks().unsigned_abs() + span.get_days().unsigned_abs());
    span = span.years(0).months(0).weeks(0).days(0);
    Ok(calendar + Duration::try_from(span).map_err(|error| error.to_string())?)
}

/// Formats a duration exactly, as in `2days 1h 500ms`.
pub fn format_duration(duration: Duration) -> String {
    let mut rest = duration.as_nanos();
    let mut parts = Vec::new();
    for (unit, singular, plural) in UNITS {
        match rest / unit.as_nanos() {
            0 => {}
            1 => parts.push(format!("1{singular}")),
            count => parts.push(format!("{count}{plural}")),
        }
        rest %= unit.as_nanos();
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Parses a time of RFC 3339.
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    text.parse::<Timestamp>().ok()?.try_into().ok()
}

/// Formats a time as `2026-03-01T12:00:00Z`.
pub fn format_rfc3339_seconds(time: SystemTime) -> String {
    format!("{:.0}Z", in_utc(time))
}

/// Formats a time as `2026-03-01T12:00:00.000Z`.
pub fn format_rfc3339_millis(time: SystemTime) -> String {
    format!("{:.3}Z", in_utc(time))
}

/// Formats a time as `2026-03-01T12:00:00.000000Z`.
pub fn format_rfc3339_micros(time: SystemTime) -> String {
    format!("{:.6}Z", in_utc(time))
}

/// Clamps the time to the years 1970 to 9999. A [`Timestamp`] ends a day before the last second of
/// 9999, which is the expiry of a certificate that never expires (RFC 5280, section 4.1.2.5).
fn in_utc(time: SystemTime) -> DateTime {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    DateTime::constant(1970, 1, 1, 0, 0, 0, 0).saturating_add(since_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_parses_as_it_is_formatted() {
        for (text, duration) in [
            ("0s", Duration::ZERO),
            ("200ms", Duration::from_millis(200)),
            ("1m 30s", Duration::from_secs(90)),
            ("1s 2ms 3us 4ns", Duration::new(1, 2_003_004)),
            ("1day 1h", Duration::from_hours(25)),
            ("7days", Duration::from_hours(7 * 24)),
            ("1month 13h 26m 24s", Duration::from_hours(31 * 24)),
            ("100years", Duration::from_hours(36_525 * 24)),
        ] {
            assert_eq!(format_duration(duration), text);
            assert_eq!(parse_duration(text), Ok(duration));
        }
    }

    #[test]
    fn a_duration_has_several_spellings() {
        for text in ["90min", "90m", "1h30m", "1.5h", " 1 hour 30 minutes\n", "5400000ms"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_mins(90)), "{text}");
        }
        assert_eq!(parse_duration("2w 1d"), Ok(DAY * 15));
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
    }

    #[test]
    fn an_ambiguous_or_negative_duration_is_refused() {
        for text in ["", "10", "s", "1M", "1,000ms", "-1s", "1d ago", "5 parsecs", "999999y"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_is_cut_to_a_fixed_number_of_digits() {
        let time = SystemTime::UNIX_EPOCH + Duration::new(1_772_366_400, 990_000_900);
        assert_eq!(format_rfc3339_seconds(time), "2026-03-01T12:00:00Z");
        assert_eq!(format_rfc3339_millis(time), "2026-03-01T12:00:00.990Z");
        assert_eq!(format_rfc3339_micros(time), "2026-03-01T12:00:00.990000Z");
        assert_eq!(parse_rfc3339("2026-03-01T12:00:00.9900009Z"), Some(time));
        assert_eq!(parse_rfc3339("2026-02-30T12:00:00Z"), None);
    }

    #[test]
    fn every_time_can_be_formatted() {
        let epoch = SystemTime::UNIX_EPOCH;
        assert_eq!(format_rfc3339_millis(epoch - DAY), "1970-01-01T00:00:00.000Z");
        for seconds in [253_402_300_799, 1 << 60] {
            let time = epoch + Duration::from_secs(seconds);
            assert_eq!(format_rfc3339_seconds(time), "9999-12-31T23:59:59Z");
        }
    }
}

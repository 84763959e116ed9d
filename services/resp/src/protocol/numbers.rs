//! Numbers as Redis reads and prints them.

/// Decimals of `INCRBYFLOAT`.
const DECIMALS: usize = 17;

/// Parses an integer in its canonical decimal form.
#[must_use]
pub fn integer(text: &[u8]) -> Option<i64> {
    ramkeep_wire::entry::number(text, false)
}

/// Parses a float. NaN and overflow are refused, but an explicit infinity is allowed.
#[must_use]
pub fn float(text: &[u8]) -> Option<f64> {
    let number = str::from_utf8(text).ok()?.parse::<f64>().ok()?;
    // Rust parses both `inf` and `1e999` as infinity. Only the overflow has digits.
    let is_out_of_range = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    (!number.is_nan() && !is_out_of_range).then_some(number)
}

/// The shortest text that gives this float.
#[must_use]
pub fn float_text(number: f64) -> String {
    if !number.is_finite() || number == 0.0 || (1e-4..1e17).contains(&number.abs()) {
        return number.to_string().to_lowercase();
    }
    with_exponent(&format!("{number:e}"))
}

/// Formats a float like C's `%g`, with at most `digits` significant digits (14 or more).
#[must_use]
pub fn rounded_text(number: f64, digits: usize) -> String {
    if number.is_nan() && number.is_sign_negative() {
        return "-nan".to_owned();
    } else if !number.is_finite()
        || (number.fract() == 0.0 && number.abs() < 10_f64.powi(digits.min(14) as i32))
    {
        return float_text(number);
    }
    let trimmed = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    // The form depends on the exponent after rounding, which may be one higher.
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>() {
        Ok(exponent @ -4..) if exponent < digits as i32 => {
            trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
        }
        _ => with_exponent(&format!("{}e{exponent}", trimmed(mantissa))),
    }
}

/// Gives the exponent a sign and two digits.
fn with_exponent(text: &str) -> String {
    let (digits, exponent) = text.split_once('e').unwrap_or((text, "0"));
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
}

/// The sum of two floats for `INCRBYFLOAT`; `None` if it is not finite. Decimals of up to 21 digits before
/// their point add up exactly, as short ones do in the `long double` of Redis.
#[must_use]
pub fn float_sum(left: &[u8], right: &[u8]) -> Option<String> {
    // Fixed-point integers make 0.1 + 0.2 give 0.3. As `f64`, it is 0.30000000000000004.
    let scaled = |text: &[u8]| {
        let text = match str::from_utf8(text).ok()? {
            text if text.contains(['e', 'E']) => float(text.as_bytes())?.to_string(),
            text => text.to_owned(),
        };
        let (whole, part) = text.split_once('.').unwrap_or((&text, ""));
        format!("{whole}{part:0<DECIMALS$.DECIMALS$}").parse::<i128>().ok()
    };
    let Some(sum) =
        scaled(left).zip(scaled(right)).and_then(|(left, right)| left.checked_add(right))
    else {
        let sum = float(left)? + float(right)?;
        return sum.is_finite().then(|| sum.to_string());
    };
    let unit = 10_u128.pow(DECIMALS as u32);
    let sign = if sum < 0 { "-" } else { "" };
    let whole = sum.unsigned_abs() / unit;
    let part = sum.unsigned_abs() % unit;
    let text = format!("{sign}{whole}.{part:0DECIMALS$}");
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

#[cfg(test)]
#[test]
fn floats_are_printed_and_added_as_in_redis() {
    let texts = [0.1, -3.0, 1e17, 1.5e-7, f64::NEG_INFINITY].map(float_text);
    assert_eq!(texts, ["0.1", "-3", "1e+17", "1.5e-07", "-inf"]);
    assert_eq!(
        [1.0 / 3.0, 1e15].map(|number| rounded_text(number, 14)),
        ["0.33333333333333", "1e+15"]
    );
    let sums = [
        ("0.1", ".2"),
        ("5e3", "-5000"),
        ("-1", "+0.25"),
        ("9223372036854775807", "4"),
        ("1e308", "1e308"),
    ];
    let sums =
        sums.map(|(left, right)| float_sum(left.as_bytes(), right.as_bytes()).unwrap_or_default());
    assert_eq!(sums, ["0.3", "0", "-0.75", "9223372036854775811", ""]);
    assert_eq!(
        [&b"1e999"[..], b"nan", b" 1", b"+inf"].map(float),
        [None, None, None, Some(f64::INFINITY)]
    );
}

//! Numbers as Redis parses and prints them.

use super::error::{CommandError, Outcome};

/// Longest text that is parsed as a floating-point number.
const MAX_FLOAT_LEN: usize = 5 * 1024;
/// Decimal places in the sum of `INCRBYFLOAT`.
const PLACES: usize = 17;

/// Parses an integer in canonical form: without white space, a plus sign or leading zeros.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]) && text.len() <= 20;
    is_canonical.then(|| std::str::from_utf8(text).ok()?.parse().ok())?
}

/// Parses a decimal number or an infinity. A number beyond the range of a double becomes zero or infinite.
pub(super) fn parse_rounded(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text.get(..MAX_FLOAT_LEN).map_or(Some(text), |_| None)?).ok()?;
    text.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Like [`parse_rounded`], but refuses a number beyond the range of a double.
pub(super) fn parse_double(text: &[u8]) -> Option<f64> {
    let number = parse_rounded(text)?;
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_out_of_range = (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!is_out_of_range).then_some(number)
}

/// Prints a number as C's `%.17g` does.
pub(super) fn format_double(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    format_significant(number, 17)
}

/// Prints a finite number as C's `%g` does, with this many significant digits.
pub(super) fn format_significant(number: f64, digits: usize) -> String {
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    match usize::try_from(digits as i32 - 1 - exponent) {
        Ok(places) if exponent >= -4 => trim_fraction(&format!("{number:.places$}")).to_owned(),
        _ => format!("{}e{exponent:+03}", trim_fraction(mantissa)),
    }
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Adds two numbers for `INCRBYFLOAT`. Both must be valid for [`parse_double`].
///
/// Redis adds in C's `long double` and prints 17 places, so that 0.1 + 0.2 is 0.3. Decimal arithmetic gives the same
/// result on every machine. Numbers that are too large for it are added as doubles.
pub(super) fn add_decimals(left: &[u8], right: &[u8]) -> Outcome<String> {
    let sum = parse_double(left).zip(parse_double(right)).map(|(a, b)| a + b).ok_or(CommandError::NotAFloat)?;
    if !sum.is_finite() {
        return Err(CommandError::Invalid("increment would produce NaN or Infinity"));
    }
    let Some(scaled) = to_scaled(left).zip(to_scaled(right)).and_then(|(a, b)| a.checked_add(b)) else {
        return Ok(trim_fraction(&format!("{sum:.PLACES$}")).to_owned());
    };
    let (magnitude, unit) = (scaled.unsigned_abs(), 10_u128.pow(PLACES as u32));
    let text = format!("{}{}.{:0PLACES$}", if scaled < 0 { "-" } else { "" }, magnitude / unit, magnitude % unit);
    Ok(trim_fraction(&text).to_owned())
}

/// Returns a valid, finite number in units of the last decimal place, if that fits.
fn to_scaled(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = i32::from(exponent.parse::<i16>().ok()?) + PLACES as i32 - fraction.len() as i32;
    match (shift >= 0, 10_i128.checked_pow(shift.unsigned_abs())) {
        (true, factor) => digits.checked_mul(factor?),
        (false, Some(divisor)) => Some(digits.checked_add(digits.signum() * divisor / 2)? / divisor),
        (false, None) => Some(0),
    }
}

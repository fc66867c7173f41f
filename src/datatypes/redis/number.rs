//! Numbers as Redis parses and prints them.

/// Longest text that is parsed as a floating-point number.
const MAX_FLOAT_LEN: usize = 5 * 1024;

/// Parses an integer in canonical form: without white space, a plus sign or leading zeros.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]) && text.len() <= 20;
    if is_canonical { std::str::from_utf8(text).ok()?.parse().ok() } else { None }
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

/// Removes the trailing zeros of a fraction, and the point if no digit follows it.
pub(super) fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

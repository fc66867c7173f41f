//! The decimal addition of `INCRBYFLOAT` and `HINCRBYFLOAT`.

use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::{parse_double, trim_fraction};

/// Decimal places in the sum of `INCRBYFLOAT`.
const PLACES: usize = 17;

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
    let magnitude = scaled.unsigned_abs();
    let unit = 10_u128.pow(PLACES as u32);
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

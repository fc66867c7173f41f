//! `bit`: operations on 32-bit integers.

use mlua::Variadic;

use super::Library;

type Binary = fn(u32, u32) -> u32;

fn bits(number: f64) -> u32 {
    number.round_ties_even() as i64 as u32
}

pub(super) fn fill(library: &Library<'_>) -> mlua::Result<()> {
    let unary = |name, function: fn(u32) -> u32| library.add(name, move |_, _, a: f64| Ok(function(bits(a)) as i32));
    unary("tobit", |a| a)?;
    unary("bnot", |a| !a)?;
    unary("bswap", u32::swap_bytes)?;
    let shift = |name, function: Binary| {
        library.add(name, move |_, _, (a, by): (f64, f64)| Ok(function(bits(a), bits(by) % 32) as i32))
    };
    shift("lshift", |a, by| a << by)?;
    shift("rshift", |a, by| a >> by)?;
    shift("arshift", |a, by| (a as i32 >> by) as u32)?;
    shift("rol", u32::rotate_left)?;
    shift("ror", u32::rotate_right)?;
    let fold = |name, function: Binary| {
        library.add(name, move |_, meter, (first, rest): (f64, Variadic<f64>)| {
            meter.spend(rest.len()).map(|()| rest.into_iter().map(bits).fold(bits(first), function) as i32)
        })
    };
    fold("band", |a, b| a & b)?;
    fold("bor", |a, b| a | b)?;
    fold("bxor", |a, b| a ^ b)?;
    library.add("tohex", |_, _, (a, digits): (f64, Option<f64>)| {
        let a = bits(a);
        let digits = digits.map_or(8, |digits| bits(digits) as i32);
        let mut text = if digits < 0 { format!("{a:08X}") } else { format!("{a:08x}") };
        Ok(text.split_off(8 - digits.unsigned_abs().min(8) as usize))
    })
}

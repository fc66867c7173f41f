//! Tells the user when this binary is too slow for measurements or production.

use super::output::warn;

/// Whether this binary was compiled without optimisation, as by `scripts/demo` or a plain `cargo build`.
pub(crate) const IS_UNOPTIMISED: bool = cfg!(unoptimised);

pub(crate) const UNOPTIMISED_WARNING: &str =
    "this binary is unoptimised, and many times slower than a release; run `scripts/build` for an optimised one";

/// Warns with a clause that names the effect on this command.
pub(crate) fn warn_if_unoptimised(effect: &str) {
    if IS_UNOPTIMISED {
        warn("warning:", &format!("this binary is unoptimised, {effect}; run `scripts/build` for an optimised one"));
    }
}

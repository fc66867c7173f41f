//! Distributions of one-way message delays.

use std::fmt::{self, Display};
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::StdRng;
use rand_distr::{Exp1, StandardNormal};

use super::values::{Share, ValueError, parameter, serde_as_text, split_call};
use crate::cli::lab::stats::to_ms;
use crate::protocol::types::parse;

/// Cap on a sampled delay, because the tails are unbounded.
const MAX_DELAY_MS: f64 = 60_000.0;
const FORMS: &str = "a delay such as 2ms, uniform(1ms, 3ms), exp(5ms), lognormal(2ms, 0.5) or pareto(1ms, 3)";

/// A weighted mixture of distributions, such as `90% 1ms + 10% exp(20ms)`.
#[derive(Clone, Debug)]
pub(crate) struct Delay {
    text: String,
    /// At least one component. The weights add up to 1.
    components: Vec<(f64, Component)>,
}

serde_as_text!(Delay);

impl Delay {
    /// Draws a delay in milliseconds.
    pub(crate) fn sample(&self, rng: &mut StdRng) -> f64 {
        let mut draw: f64 = rng.random();
        let chosen = self.components.iter().find(|(weight, _)| {
            draw -= weight;
            draw < 0.0
        });
        chosen.unwrap_or(&self.components[0]).1.sample(rng).min(MAX_DELAY_MS)
    }
}

impl FromStr for Delay {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut components = Vec::new();
        for part in text.split('+') {
            components.push(match part.find('%') {
                Some(sign) => (part[..=sign].parse::<Share>()?.fraction(), part[sign + 1..].parse()?),
                None => (1.0, part.parse()?),
            });
        }
        if (components.iter().map(|(weight, _)| weight).sum::<f64>() - 1.0).abs() > 1e-6 {
            return Err(ValueError::expected("a mixture that adds up to 100%, such as 90% 1ms + 10% exp(20ms)", text));
        }
        Ok(Self { text: text.split_whitespace().collect::<Vec<_>>().join(" "), components })
    }
}

impl Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// One distribution, in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Component {
    Constant(f64),
    Uniform { from: f64, to: f64 },
    Exponential { mean: f64 },
    LogNormal { median: f64, sigma: f64 },
    Pareto { minimum: f64, alpha: f64 },
}

impl Component {
    fn sample(self, rng: &mut StdRng) -> f64 {
        match self {
            Self::Constant(delay) => delay,
            Self::Uniform { from, to } => from + (to - from) * rng.random::<f64>(),
            Self::Exponential { mean } => mean * rng.sample::<f64, _>(Exp1),
            Self::LogNormal { median, sigma } => median * (sigma * rng.sample::<f64, _>(StandardNormal)).exp(),
            Self::Pareto { minimum, alpha } => minimum * (rng.sample::<f64, _>(Exp1) / alpha).exp(),
        }
    }
}

impl FromStr for Component {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let ms = |time: &str| match parse::precise_duration(time).map(to_ms) {
            Ok(ms) if ms <= MAX_DELAY_MS => Ok(ms),
            Ok(_) => Err(ValueError::expected("a delay of at most 60s", time)),
            Err(_) => Err(ValueError::expected(FORMS, text.trim())),
        };
        let (name, arguments) = split_call(text);
        Ok(match (name.as_str(), &arguments[..]) {
            (time, []) => Self::Constant(ms(time)?),
            ("uniform", [from, to]) => Self::Uniform { from: ms(from)?, to: ms(to)? },
            ("exp" | "exponential", [mean]) => match mean.strip_suffix("/ms") {
                Some(rate) => Self::Exponential { mean: 1.0 / parameter(rate)? },
                None => Self::Exponential { mean: ms(mean)? },
            },
            ("lognormal", [median, sigma]) => Self::LogNormal { median: ms(median)?, sigma: parameter(sigma)? },
            ("pareto", [minimum, alpha]) => Self::Pareto { minimum: ms(minimum)?, alpha: parameter(alpha)? },
            _ => return Err(ValueError::expected(FORMS, text.trim())),
        })
    }
}

//! The figures of each store, and the tables that compare two stores.

use std::fmt;

use crate::report::{number, table};

/// Samples in ascending order.
struct Figure(Vec<f64>);

impl Figure {
    fn median(&self) -> f64 {
        self.0[self.0.len() / 2]
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&rounded(self.median()))?;
        match self.0[..] {
            [least, .., most] => write!(formatter, " ({}–{})", rounded(least), rounded(most)),
            _ => Ok(()),
        }
    }
}

fn rounded(value: f64) -> String {
    if value < 10.0 { format!("{value:.2}") } else { number(value) }
}

/// The figures of one binary at one size.
pub(super) struct Results {
    pub(super) title: String,
    rows: Vec<(String, Figure)>,
}

impl Results {
    pub(super) fn new(title: String) -> Self {
        Self { title, rows: Vec::new() }
    }

    /// Adds a row and prints it at once, unless it has no samples.
    pub(super) fn add(&mut self, name: &str, samples: impl IntoIterator<Item = f64>) {
        let mut figure = Figure(samples.into_iter().collect());
        figure.0.sort_by(f64::total_cmp);
        if !figure.0.is_empty() {
            println!("[{}] {name}: {figure}", self.title);
            self.rows.push((name.into(), figure));
        }
    }

    fn get(&self, name: &str) -> Option<&Figure> {
        self.rows.iter().find(|(row, _)| row == name).map(|(_, figure)| figure)
    }

    /// Builds a table of both stores' figures, with this one's medians divided by those of `base`.
    pub(super) fn compare_with(&self, base: &Self) -> String {
        let only_in_base = base.rows.iter().filter(|(name, _)| self.get(name).is_none());
        let rows = self.rows.iter().chain(only_in_base).map(|(name, _)| {
            let cell = |results: &Self| results.get(name).map(Figure::to_string).unwrap_or_default();
            let ratio = self.get(name).zip(base.get(name)).map(|(own, base)| own.median() / base.median());
            let ratio = ratio.filter(|ratio| ratio.is_finite()).map(rounded).unwrap_or_default();
            format!("{name} | {} | {} | {ratio}", cell(base), cell(self))
        });
        table(&format!("Median (range) | {} | {} | Ratio", base.title, self.title), rows)
    }
}

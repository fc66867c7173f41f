//! `report.html`: one file that loads nothing from the network.

use html_escape::encode_text;

use super::chart::{Chart, DrawError, colour};
use super::figures;
use super::tables::{self, Table};
use crate::cli::lab::results::{BEST_RULE, Results};

/// The advice with which a page begins.
pub(crate) struct Verdict {
    pub(crate) heading: String,
    pub(crate) requirements: String,
    /// The command that applies the advice, if it is to change something.
    pub(crate) command: Option<String>,
    pub(crate) remarks: Vec<String>,
    pub(crate) rejected: Option<Table>,
}

impl Verdict {
    fn render(self) -> String {
        let paragraph = |text: &String| format!("<p>{}</p>\n", encode_text(text));
        let mut html = format!("<section id=\"advice\">\n<h2>{}</h2>\n", encode_text(&self.heading));
        html += &paragraph(&self.requirements);
        html.extend(self.command.map(|command| format!("<pre>{}</pre>\n", encode_text(&command))));
        html.extend(self.remarks.iter().map(paragraph));
        html.extend(self.rejected.map(|rejected| grid(rejected, |_| String::new())));
        html + "</section>\n"
    }
}

pub(super) fn render(results: &Results, spec: &str, verdict: Option<Verdict>) -> Result<String, DrawError> {
    Ok(format!(
        include_str!("page.html"),
        style = include_str!("page.css"),
        script = include_str!("page.js"),
        name = encode_text(&results.spec.name),
        verdict = verdict.map(Verdict::render).unwrap_or_default(),
        best_rule = BEST_RULE,
        summary = encode_text(&results.conditions()),
        limits = encode_text(&results.limits().replace('`', "")),
        choices = choices(results),
        tradeoff = figure(&figures::tradeoff(results))?,
        freshness = figure(&figures::freshness(results))?,
        availability = figure(&figures::availability(results))?,
        staleness = figure(&figures::staleness(results))?,
        settings = table(tables::settings(&results.settings, true), &tables::SETTING_COLUMNS),
        regions = regions(results),
        faults = tables::faults(results).map(|faults| table(faults, &tables::FAULT_COLUMNS)).unwrap_or_default(),
        spec = encode_text(spec),
        version = encode_text(&results.quorate_version),
    ))
}

/// Returns the sections that only a cluster with regions has.
fn regions(results: &Results) -> String {
    let mut html = String::new();
    if let Some(regions) = tables::regions(&results.settings, true) {
        html += "\n<h2>By the client's region</h2>\n";
        html += &table(regions, &tables::REGION_COLUMNS);
    }
    if let Some(guarantees) = tables::guarantees(results.settings.iter().map(|measured| measured.setting)) {
        html +=
            "\n<h2>What the levels guarantee</h2>\n<p>These follow from counting replicas, and are not measured.</p>\n";
        html += &table(guarantees, &tables::GUARANTEE_COLUMNS);
    }
    html
}

fn choices(results: &Results) -> String {
    let choices = results.settings.iter().enumerate().map(|(index, measured)| {
        let colour = colour(index);
        let best = measured.best;
        let setting = measured.setting;
        format!(
            "<label style=\"accent-color: #{colour:06x}\">\
             <input type=\"checkbox\" value=\"{index}\" data-best=\"{best}\" checked>{setting}</label>\n"
        )
    });
    choices.collect()
}

fn figure(chart: &Chart) -> Result<String, DrawError> {
    if chart.series.iter().all(|series| series.points.is_empty()) {
        return Ok("<p><em>This run has no samples for this chart.</em></p>".into());
    }
    Ok(format!("<figure>{}</figure>", chart.render()?))
}

/// Renders a table whose rows follow the selection of settings, and the meaning of its columns.
fn table(table: Table, columns: &[(&str, &str)]) -> String {
    let mut html = grid(table, |setting| format!(" data-setting=\"{setting}\"")) + "<dl>\n";
    html.extend(columns.iter().map(|(heading, meaning)| format!("<dt>{heading}</dt><dd>{meaning}</dd>\n")));
    html + "</dl>"
}

fn grid(Table { header, rows }: Table, attributes_of_row: fn(usize) -> String) -> String {
    let mut html = format!("<div class=\"scroll\"><table>\n<tr><th>{}</th></tr>\n", header.join("</th><th>"));
    for (setting, cells) in rows {
        let cells: Vec<_> = cells.iter().map(encode_text).collect();
        html += &format!("<tr{}><td>{}</td></tr>\n", attributes_of_row(setting), cells.join("</td><td>"));
    }
    html + "</table></div>\n"
}

//! Chooses a setting from the results of a run, and prints the reasons.

use std::cmp::Reverse;
use std::path::Path;

use serde_json::{Value, json};

use super::instructions::{ExistingBucket, Instructions};
use super::requirements::Requirements;
use super::{legend, render, render_optional};
use crate::cli::lab::report::format::time;
use crate::cli::lab::report::tables::{self, Table};
use crate::cli::lab::report::{self, Verdict};
use crate::cli::lab::results::{Measurement, Results};
use crate::cli::lab::spec::{Loss, QuorumSetting, RegionName, list_names};
use crate::cli::support::output::{Failure, Format, OutputStyle, note, print, print_json};

/// The least by which a new setting must lower a bucket's mean latency. The simulator's inputs are no more exact.
const MIN_GAIN_MS: f64 = 0.2;
const MIN_GAIN_SHARE: f64 = 0.1;

/// The results of a run, judged by requirements.
pub(super) struct Advice {
    /// Its settings are sorted by mean latency.
    results: Results,
    requirements: Requirements,
    /// The regions whose results leave out their own outage.
    regions_down: Vec<RegionName>,
    bucket: Option<ExistingBucket>,
}

impl Advice {
    pub(super) fn new(mut results: Results, requirements: Requirements, bucket: Option<ExistingBucket>) -> Self {
        let mean = |measured: &Measurement| measured.mean_ms.map_or(f64::INFINITY, |mean| mean.value);
        results.settings.sort_by(|a, b| mean(a).total_cmp(&mean(b)));

        let regions_down = exclude_outages(&mut results.settings);
        results.mark_best(|measured| requirements.missed_by(measured).is_empty());
        Self { results, requirements, regions_down, bucket }
    }

    /// Prints the advice, and adds it to the report in `directory`. Fails if no setting qualifies.
    pub(super) fn show(&self, format: Option<Format>, directory: Option<&Path>) -> Result<(), Failure> {
        let recommended = self.recommend(&self.requirements);
        if let Some(directory) = directory
            && let Err(error) = report::write_page(&self.results, Some(self.to_verdict(recommended)), directory)
        {
            note(&format!("note: cannot add the advice to the report in {}: {error}", directory.display()));
        }

        if format == Some(Format::Json) {
            if !self.results.complete {
                note("note: the run stopped early, so some settings were not measured");
            }
            print_json(&self.to_json(recommended))?;
        } else {
            print(self.to_text(recommended, format == Some(Format::Wide)))?;
            note(&self.describe_requirements());
            note(&self.results.conditions());
            note(&self.results.limits());
        }

        recommended.map(drop).ok_or_else(|| Failure::general("none of the measured settings qualifies", self.remedy()))
    }

    /// Says what to do if no setting qualifies.
    fn remedy(&self) -> &'static str {
        if self.requirements.needs_third_region(&self.results.spec) {
            "these requirements need a third region, because no levels meet them after the loss of one region of two; or \
             relax a requirement"
        } else {
            "relax a requirement, or measure other settings with -n, -r and -w"
        }
    }

    fn qualifying(&self, requirements: &Requirements) -> Vec<&Measurement> {
        self.results.settings.iter().filter(|measured| requirements.missed_by(measured).is_empty()).collect()
    }

    /// Returns each rejected setting, with its mean latency if it was measured, and the reasons.
    fn rejected(&self) -> impl Iterator<Item = (QuorumSetting, Option<f64>, Vec<String>)> {
        let Results { spec, settings: measured, complete, .. } = &self.results;
        let judged = measured.iter().map(|measured| {
            (measured.setting, measured.mean_ms.map(|mean| mean.value), self.requirements.missed_by(measured))
        });

        let mut skipped = if *complete { spec.settings() } else { Vec::new() };
        skipped.retain(|setting| measured.iter().all(|measured| measured.setting != *setting));
        let skipped = skipped.into_iter().map(|setting| match self.requirements.reasons_to_skip(spec, setting) {
            reasons if reasons.is_empty() => {
                (setting, None, vec!["not measured; give `tune` these requirements".into()])
            }
            reasons => (setting, None, reasons),
        });
        judged.chain(skipped).filter(|(.., missed)| !missed.is_empty())
    }

    fn rejected_table(&self) -> Option<Table> {
        let row = |(setting, mean, missed): (QuorumSetting, _, Vec<String>)| {
            vec![setting.to_string(), time(mean), missed.join("; ")]
        };
        let rows: Vec<_> = self.rejected().map(row).enumerate().collect();
        (!rows.is_empty()).then(|| Table { header: vec!["SETTING", "MEAN", "REJECTED FOR"], rows })
    }

    /// Returns the advice to keep a setting, if it is the bucket's.
    fn advice_to_keep(&self, measured: &Measurement) -> Option<String> {
        let bucket = self.bucket.as_ref().filter(|bucket| bucket.setting == Some(measured.setting))?;
        Some(format!("Keep {} for bucket {}", measured.setting, bucket.name))
    }

    fn to_verdict(&self, recommended: Option<&Measurement>) -> Verdict {
        let (heading, command, remarks) = match recommended {
            Some(measured) => {
                let Instructions { bucket, mut conditions, .. } = self.instructions(measured);
                conditions.extend(self.alternative_for_a_lost_node(measured));
                match self.advice_to_keep(measured) {
                    Some(keep) => (keep, None, conditions),
                    None => (format!("Use {}", measured.setting), Some(bucket), conditions),
                }
            }
            None => ("No setting qualifies".to_owned(), None, vec![format!("Next: {}.", self.remedy())]),
        };
        Verdict {
            heading,
            requirements: self.describe_requirements(),
            command,
            remarks,
            rejected: self.rejected_table(),
        }
    }

    fn current(&self) -> Option<&Measurement> {
        let setting = self.bucket.as_ref()?.setting?;
        self.results.settings.iter().find(|measured| measured.setting == setting)
    }

    /// Chooses among the qualifying settings that are not measurably slower than the fastest.
    fn recommend(&self, requirements: &Requirements) -> Option<&Measurement> {
        let qualifying = self.qualifying(requirements);
        let fastest = *qualifying.first()?;

        let is_current = |measured: &&Measurement| self.current().is_some_and(|now| now.setting == measured.setting);
        if let Some(current) = qualifying.iter().copied().find(is_current)
            && !is_worth_a_change(fastest, current)
        {
            return Some(current);
        }

        let cost = |measured: &Measurement| {
            let stale = measured.stale.share.unwrap_or(1.0);
            (!serves_without_a_node(measured), !measured.is_never_stale(), stale, Reverse(measured.survives))
        };
        let tied = qualifying.into_iter().filter(|measured| !fastest.is_faster_than(measured));
        tied.reduce(|best, other| if cost(other) < cost(best) { other } else { best })
    }

    fn instructions(&self, measured: &Measurement) -> Instructions {
        Instructions::new(&self.results.spec, measured.setting, self.bucket.as_ref())
    }

    /// States the requirements, including defaults, and the requests that they do not apply to.
    fn describe_requirements(&self) -> String {
        let required = format!("Required: {}.", self.requirements);
        if self.regions_down.is_empty() {
            return required;
        }
        format!(
            "{required} No setting can serve the clients in {} while their own region is down, so those requests \
             count only in a setting's totals, and not against these limits.",
            list_names(&self.regions_down)
        )
    }

    fn to_json(&self, recommended: Option<&Measurement>) -> Value {
        let qualifying: Vec<_> = self.qualifying(&self.requirements).iter().map(|measured| measured.setting).collect();
        let explain = |setting: QuorumSetting, reasons| json!({ "setting": setting, "reasons": reasons });
        let rejected: Vec<_> = self.rejected().map(|(setting, _, reasons)| explain(setting, reasons)).collect();

        let mut document = json!({
            "recommended": recommended.map(|measured| measured.setting),
            "survives": recommended.map(|measured| measured.survives),
            "instructions": recommended.map(|measured| self.instructions(measured)),
            "qualifying": qualifying,
            "rejected": rejected,
            "requirements": self.describe_requirements(),
            "conditions": self.results.conditions(),
            "limits": self.results.limits(),
        });
        if let Some(bucket) = &self.bucket {
            document["inputs"] = bucket.inputs.clone();
            document["current"] =
                json!(self.current().map(|now| explain(now.setting, self.requirements.missed_by(now))));
        }
        document
    }

    fn to_text(&self, recommended: Option<&Measurement>, wide: bool) -> String {
        let rejected = self.rejected_table();
        let Some(measured) = recommended else { return rejected.map(render).unwrap_or_default() };

        let heading = match self.advice_to_keep(measured) {
            Some(keep) => {
                let conditions: String =
                    self.instructions(measured).conditions.iter().map(|text| paragraph(text)).collect();
                format!("{keep}.\n{conditions}")
            }
            None => format!("Use {}:\n{}", measured.setting, self.instructions(measured)),
        };
        let survival = tables::survival(measured.survives, measured.setting.replicas.regions() > 1);
        let sections = [
            heading,
            self.comparison(measured),
            render_optional(tables::regions([measured], wide)),
            render_optional(Some(survival)),
            self.alternative_for_a_lost_node(measured).as_deref().map(paragraph).unwrap_or_default(),
            "\nQualifying settings, fastest first:\n".to_owned(),
            render(tables::settings(self.qualifying(&self.requirements), wide)),
            legend(),
            render_optional(rejected),
        ];
        sections.concat()
    }

    /// Compares the advice with the bucket's setting, if the two differ.
    fn comparison(&self, recommended: &Measurement) -> String {
        let Some(current) = self.current().filter(|current| current.setting != recommended.setting) else {
            return String::new();
        };

        let row = |(name, measured): (&str, &Measurement)| {
            let latencies = [
                measured.mean_ms.map(|mean| mean.value),
                measured.read_ms.map(|latency| latency.p99),
                measured.write_ms.map(|latency| latency.p99),
            ];
            let mut cells = vec![name.to_owned(), measured.setting.to_string()];
            cells.extend(latencies.map(time));
            cells.push(tables::stale(measured));
            cells
        };
        let rows = [("current", current), ("advised", recommended)].map(row).into_iter().enumerate().collect();
        let header = vec!["", "SETTING", "MEAN", "READ P99", "WRITE P99", "STALE"];
        let mut text = render_optional(Some(Table { header, rows }));

        let missed = self.requirements.missed_by(current);
        if !missed.is_empty() {
            text += &paragraph(&format!("The current setting is rejected: {}.", missed.join("; ")));
        }
        text
    }

    /// Names the advice for a user who needs every request to succeed while a node is down, if `recommended` fails some.
    fn alternative_for_a_lost_node(&self, recommended: &Measurement) -> Option<String> {
        if serves_without_a_node(recommended) {
            return None;
        }

        let mut stricter = self.requirements;
        for loss in [&mut stricter.survives.data, &mut stricter.survives.reads, &mut stricter.survives.writes] {
            *loss = Loss::Node.max(*loss);
        }
        let alternative = match self.recommend(&stricter) {
            Some(other) => {
                format!("use {}, with a mean of {}", other.setting, time(other.mean_ms.map(|mean| mean.value)))
            }
            None => "relax another requirement or measure other settings".to_owned(),
        };
        Some(format!(
            "This setting can fail requests while one node is down, even for a restart. To avoid that (--survive node), \
             {alternative}."
        ))
    }
}

/// Returns whether a setting is enough faster than a bucket's current one.
fn is_worth_a_change(fastest: &Measurement, current: &Measurement) -> bool {
    let Some((new, old)) = fastest.mean_ms.zip(current.mean_ms) else { return fastest.mean_ms.is_some() };
    fastest.is_faster_than(current) && old.value - new.value >= MIN_GAIN_MS.max(MIN_GAIN_SHARE * old.value)
}

fn serves_without_a_node(measured: &Measurement) -> bool {
    measured.survives.reads.min(measured.survives.writes) >= Loss::Node
}

fn paragraph(text: &str) -> String {
    OutputStyle::stdout().wrapped(text, 0) + "\n"
}

/// Replaces the results of each region that was down by those from while it was up, and returns these regions.
fn exclude_outages(settings: &mut [Measurement]) -> Vec<RegionName> {
    let mut names = Vec::new();
    for measured in settings.iter_mut().flat_map(|measured| &mut measured.by_region) {
        let Some(while_up) = measured.while_up else { continue };
        measured.results = while_up;
        if !names.contains(&measured.region) {
            names.push(measured.region.clone());
        }
    }
    names
}

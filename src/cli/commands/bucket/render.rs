//! Formats buckets for a terminal.

use std::collections::BTreeMap;

use comfy_table::Cell;
use serde_json::{Value, json};

use crate::cli::support::output::{OutputStyle, micros, size, table};
use crate::kv::admin::{
    BucketDetails, BucketList, BucketStatistics, BucketView, Overlap, Placement, Setting, SettingForm,
};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::escape;

/// The order of the lines of `bucket show`. Settings that no list names come last.
const STORE_LINES: &str = "n regions mode r w blind_writes sloppy ttl max_value max_siblings max_object generation";
const CACHE_LINES: &str = "role origin backing r w n regions ttl ttl_jitter negative_ttl stale_while_revalidate \
    stale_if_error origin_timeout max_value generation";
const OPTIONAL_LINES: &str = "group_by order_by max_rate max_bytes changes only_listed_regions protected";

fn counts(by_region: &BTreeMap<String, u8>) -> String {
    let each: Vec<String> = by_region.iter().map(|(region, n)| format!("{}={n}", escape::field(region))).collect();
    if each.is_empty() { "-".to_owned() } else { each.join(" ") }
}

pub(super) fn render_bucket_table(buckets: &BucketList, wide: bool, paint: OutputStyle) -> String {
    if buckets.buckets.is_empty() {
        return "No buckets found.\n".to_owned();
    }
    let has_regions = buckets.placements.values().any(|placement| placement.replicas.len() > 1);
    let rows = buckets.buckets.iter().map(|view| {
        let placement = buckets.placements.get(&view.bucket);
        let mut row = vec![
            Cell::new(&view.bucket),
            Cell::new(placement.map_or(u32::from(view.n), |placement| placement.total)),
            Cell::new(if view.kind().is_some_and(BucketKind::is_cache) { &view.role } else { &view.mode }),
            Cell::new(&view.r),
            Cell::new(&view.w),
            Cell::new(&view.blind_writes),
            Cell::new(match placement.and_then(|placement| placement.overlap) {
                Some(Overlap::Everywhere) => "yes",
                Some(Overlap::InRegion) => "in one region",
                Some(Overlap::Nowhere) => "no",
                None => "-",
            }),
        ];
        if wide || has_regions {
            row.push(Cell::new(counts(placement.map_or(&view.regions, |placement| &placement.replicas))));
        }
        if wide {
            row.extend([
                Cell::new(view.ttl.as_deref().unwrap_or("never")),
                Cell::new(size(view.max_value)),
                Cell::new(view.max_siblings),
                Cell::new(size(view.max_object)),
                Cell::new(view.generation),
            ]);
        }
        row
    });
    let mut header = vec!["BUCKET", "N", "MODE", "R", "W", "BLIND WRITES", "OVERLAP"];
    header.extend((wide || has_regions).then_some("REGIONS"));
    if wide {
        header.extend(["TTL", "MAX VALUE", "MAX SIBLINGS", "MAX OBJECT", "GENERATION"]);
    }
    if buckets.statistics.is_empty() {
        return table(&header, rows.collect(), paint);
    }
    let statistics = buckets.buckets.iter().map(|view| statistics_cells(buckets.statistics.get(&view.bucket)));
    // A script reads one line per bucket, and a terminal is too narrow for that.
    if !paint.has_width() {
        let rows = rows.zip(statistics).map(|(settings, statistics)| [settings, statistics].concat());
        return table(&[&header[..], &STATISTICS].concat(), rows.collect(), paint);
    }
    let named =
        buckets.buckets.iter().zip(statistics).map(|(view, cells)| [vec![Cell::new(&view.bucket)], cells].concat());
    table(&header, rows.collect(), paint) + "\n" + &table(&[&header[..1], &STATISTICS].concat(), named.collect(), paint)
}

const STATISTICS: [&str; 7] = ["KEYS", "SIZE", "READS/S", "WRITES/S", "ERRORS", "LIMITED", "P99"];

/// Formats a bucket's size, and its requests in the last minute.
fn statistics_cells(statistics: Option<&BucketStatistics>) -> Vec<Cell> {
    let Some(own) = statistics else { return vec![Cell::new("-"); STATISTICS.len()] };
    let rate = |requests: u64| match requests as f64 / own.seconds.max(1) as f64 {
        rate if requests > 0 && rate < 10.0 => format!("{:.1}", rate.max(0.1)),
        rate => format!("{rate:.0}"),
    };
    let figures = [own.keys.to_string(), size(own.bytes), rate(own.reads), rate(own.writes)];
    let failures = [own.errors.to_string(), own.limited.to_string(), micros(own.p99_us)];
    figures.into_iter().chain(failures).map(Cell::new).collect()
}

/// Formats a size in the largest unit that divides it exactly, so that `bucket set` can parse it.
fn format_exact_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];
    let whole = units.iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    whole.map_or_else(|| "0B".into(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

pub(super) fn render_bucket(details: &BucketDetails, indexes: &[String]) -> String {
    let view = &details.view;
    let mut lines = setting_lines(details);
    lines.extend(details.placement.iter().flat_map(|placement| placement_lines(view, placement)));
    lines.extend((!indexes.is_empty()).then(|| ("indexes", indexes.join(" "))));
    let has_backing = details.cache.as_ref().is_some_and(|cache| cache.backing.is_some());
    render_settings(view, if has_backing { "from the backing bucket" } else { "the cluster's default" }, &lines)
}

fn placement_lines(view: &BucketView, placement: &Placement) -> Vec<(&'static str, String)> {
    let has_regions = placement.replicas.len() > 1;
    let by_region = if has_regions { format!(" ({})", counts(&placement.replicas)) } else { String::new() };
    let mut lines = vec![("replicas", format!("{}{by_region}", placement.total))];
    let overlap = placement.overlap.map(|overlap| match overlap {
        Overlap::Everywhere if has_regions => "yes, in one region and across regions",
        Overlap::Everywhere => "yes: a read sees every acknowledged write",
        Overlap::InRegion => "in one region only: a read can miss another region's writes",
        Overlap::Nowhere => "no: a read can miss an acknowledged write",
    });
    lines.extend(overlap.map(|text| ("overlap", text.to_owned())));
    lines.extend(leaving(view, placement).map(|text| ("leaving", text)));
    lines
}

fn leaving(view: &BucketView, placement: &Placement) -> Option<String> {
    let regions = escape::field(&placement.leaving.join(", ")).to_string();
    let layout = view.layout;
    (!regions.is_empty()).then(|| {
        format!(
            "the nodes of {regions} keep their copies and receive writes until `quorate layout show` reports layout \
             {layout} complete; they then delete the copies"
        )
    })
}

/// Says what a change has done to the regions that it excludes.
pub(super) fn exclusion_note(before: &BucketDetails, after: &BucketDetails) -> Option<String> {
    let old = before.placement.as_ref()?;
    let new = after.placement.as_ref()?;
    let excluded = new.replicas.iter().filter(|(region, count)| **count == 0 && old.replicas.get(*region) > Some(&0));
    let excluded: Vec<_> = excluded.map(|(region, _)| escape::field(region).to_string()).collect();
    leaving(&after.view, new).or_else(|| {
        let behind = after.view.waits_for.join(", ");
        let exception =
            if behind.is_empty() { behind } else { format!(", except through {behind}, which lack the change") };
        (!excluded.is_empty()).then(|| format!("no write reaches {} from now on{exception}", excluded.join(", ")))
    })
}

/// Formats the settings that the bucket has, as `bucket set` accepts them.
fn setting_lines(details: &BucketDetails) -> Vec<(&'static str, String)> {
    let listed = |lines: &'static str| lines.split(' ');
    let is_listed =
        |name: &&str| [STORE_LINES, CACHE_LINES, OPTIONAL_LINES].into_iter().flat_map(listed).any(|it| it == *name);
    let others = Setting::ALL.iter().map(|setting| setting.name).filter(|name| !is_listed(name));
    let first = if details.cache.is_some() { CACHE_LINES } else { STORE_LINES };

    let fields = json!(details);
    let format = |name: &str| match (fields.get(name)?, Setting::named(name).map(|setting| setting.form)) {
        (Value::Null, _) => (name == "ttl").then(|| "never".to_owned()),
        (Value::String(text), _) => Some(text.clone()),
        (_, Some(SettingForm::Regions)) => Some(counts(&details.view.regions)),
        (bytes, Some(SettingForm::Size)) => bytes.as_u64().map(format_exact_size),
        (percent, Some(SettingForm::Percent)) => Some(format!("{percent}%")),
        (value, _) => Some(value.to_string()),
    };
    listed(first).chain(listed(OPTIONAL_LINES)).chain(others).filter_map(|name| Some((name, format(name)?))).collect()
}

/// Aligns settings in two columns, and marks the unset ones with `inherited`.
fn render_settings(view: &BucketView, inherited: &str, lines: &[(&str, String)]) -> String {
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let line = |(name, value): &(&str, String)| {
        let default =
            if view.defaults.iter().any(|unset| unset == name) { format!("  ({inherited})") } else { String::new() };
        format!("{name:<width$}  {value}{default}\n")
    };
    let mut text: String = lines.iter().map(line).collect();
    if !view.waits_for.is_empty() {
        text += &format!("layout {} waits for {}\n", view.layout, view.waits_for.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::tests::{details, view};
    use super::*;
    use crate::cli::config;

    #[test]
    fn renders_bucket_table_and_details() {
        let plain = OutputStyle::plain();
        let buckets = BucketList { buckets: vec![view()], ..BucketList::default() };
        let lines = [
            "BUCKET  N  MODE      R       W    BLIND WRITES  OVERLAP",
            "orders  3  siblings  quorum  all  reject        -",
        ];
        assert_eq!(render_bucket_table(&buckets, false, plain), lines.join("\n") + "\n");
        assert!(render_bucket_table(&buckets, true, plain).lines().next().unwrap().ends_with("GENERATION"));
        assert!(render_bucket_table(&BucketList::default(), false, plain).starts_with("No buckets"));
        let text = render_bucket(&details(BucketView { waits_for: vec!["n3".into()], ..view() }), &[]);
        assert!(text.contains("r             quorum  (the cluster's default)\nw             all\n"), "{text}");
        assert!(text.contains("max_value     1KiB  (the"), "{text}");
        assert!(text.ends_with("layout 7 waits for n3\n"));
        for bytes in [0, 1, 1000, 1024, 64 << 10, 1 << 20, 3 << 30] {
            assert_eq!(config::size(&format_exact_size(bytes)), Ok(usize::try_from(bytes).unwrap()));
        }
    }
}

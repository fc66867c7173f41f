//! Runs the examples in the guides.

use crate::support::pages::{read_page, run_page, run_page_at};
use crate::support::process::Process;

#[test]
fn the_security_guide_sets_up_a_secure_cluster() {
    run_page("docs/guides/security.md", &read_page("docs/guides/security.md"), 5);
}

#[test]
fn the_recipes_for_linearizable_buckets_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/linearizable.md", &read_page("docs/guides/linearizable.md"), 10, base);
}

#[test]
fn the_examples_of_counters_sets_and_maps_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/mergeable.md", &read_page("docs/guides/mergeable.md"), 6, base);
}

#[test]
fn the_recipes_for_data_modelling_work() {
    let (_dev, base) = Process::dev();
    // Japan and its neighbours in the index give the same answers as the whole file, in less time.
    let cities = include_str!("../../data/cities.tsv").split_inclusive('\n');
    let cities = crate::import::file(
        cities.filter(|line| line.starts_with(['k', 'J']) || line.starts_with("KE/")).collect::<String>(),
    );
    let page = read_page("docs/guides/data-modelling.md").replace("data/cities.tsv", cities.path().to_str().unwrap());
    run_page_at("docs/guides/data-modelling.md", &page, 17, base);
}

#[test]
fn the_guide_to_indexes_works() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/indexes.md", &read_page("docs/guides/indexes.md"), 2, base);
}

#[cfg(feature = "backup")]
#[test]
fn the_guide_undoes_its_mistake() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/point-in-time.md", &read_page("docs/guides/point-in-time.md"), 6, base);
}

#[test]
fn the_guide_to_changes_works() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/changes.md", &read_page("docs/guides/changes.md"), 10, base);
}

#[test]
fn the_guides_to_finding_a_cause_and_limiting_a_tenant_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/find-the-cause.md", &read_page("docs/guides/find-the-cause.md"), 5, base);
    run_page_at("docs/guides/guard-rails.md", &read_page("docs/guides/guard-rails.md"), 2, base);
}

//! Compares random paged queries with a map. The model parses no JSON: a term is its position in a sorted table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quorate::indexes::{IndexQuery, IndexSpec};
use quorate::listing::{KeyView, ListOptions, ListRange};
use quorate::options::{Lifetime, ReadOptions, WriteOptions};
use quorate::platform::env::Entropy;
use quorate::sim::cluster::Setup;
use quorate::{Key, Kv, Level, ObjectId};
use serde_json::{Value, json};

use super::{BUCKET, bucket, create};
use crate::harness::{SECOND, sim};
use crate::pages::all_pages;
use crate::sweep::{pick, scenario_seeds};
use crate::world::World;

/// The spellings of each term, in ascending order. Rows have the first. `LONG` stands for more bytes than an entry keeps.
const TERMS: [&[&str]; 18] = [
    &["null"],
    &["false"],
    &["true"],
    &["-9223372036854775808"],
    &["-1.5", "-15e-1"],
    &["0", "-0", "0.0"],
    &["2", "2.0"],
    &["10", "1E1"],
    &["9007199254740992"],
    &["9007199254740993"],
    &["18446744073709551615"],
    &[r#""""#],
    &[r#""10""#],
    &[r#""a""#, r#""\u0061""#],
    &[r#""a\u0000""#],
    &[r#""aLONG""#],
    &[r#""ab""#],
    &[r#""é""#, r#""\u00e9""#],
];
/// The terms of each JSON type.
const TYPES: [Range<Term>; 4] = [0..1, 1..3, 3..11, 11..18];
const POINTERS: [&str; 4] = ["/a", "/in/b", "/items/*/x", "/items/*/y"];
const GROUPS: [&str; 3] = ["/", "g/", "gg/"];
const INDEXES: [Index; 6] = [
    Index { name: "a", fields: &[0], is_grouped: false },
    Index { name: "a-b", fields: &[0, 1], is_grouped: false },
    Index { name: "b-a", fields: &[1, 0], is_grouped: false },
    Index { name: "a-x", fields: &[0, 2], is_grouped: false },
    Index { name: "y-x", fields: &[3, 2], is_grouped: false },
    Index { name: "grouped", fields: &[0, 1], is_grouped: true },
];

type Term = usize;
/// A row's terms, key and sorted values.
type Row = (Vec<Value>, Bytes, Vec<Bytes>);

fn any_term(entropy: &Entropy) -> Term {
    entropy.below(TERMS.len() as u64) as usize
}

fn type_of(term: Term) -> Range<Term> {
    TYPES.into_iter().find(|terms| terms.contains(&term)).unwrap()
}

fn expand(text: &str) -> String {
    text.replace("LONG", &"L".repeat(300))
}

fn to_json(spelling: &str) -> Value {
    serde_json::from_str(&expand(spelling)).unwrap()
}

#[derive(Clone, Copy, Debug)]
struct Index {
    name: &'static str,
    /// Positions in [`POINTERS`].
    fields: &'static [usize],
    is_grouped: bool,
}

impl Index {
    fn spec(self) -> IndexSpec {
        let spec = IndexSpec::new(self.fields.iter().map(|field| POINTERS[*field]));
        if self.is_grouped { spec.within_group() } else { spec }
    }
}

enum Field {
    Missing,
    Scalar(Term),
    Array(Vec<Term>),
}

impl Field {
    fn random(entropy: &Entropy) -> Self {
        match entropy.below(10) {
            0 => Self::Missing,
            1 | 2 => Self::Array((0..entropy.below(6)).map(|_| any_term(entropy)).collect()),
            _ => Self::Scalar(any_term(entropy)),
        }
    }

    /// Returns two fields of which at most one is an array, because an index refuses a value with two.
    fn random_pair(entropy: &Entropy) -> [Self; 2] {
        match [Self::random(entropy), Self::random(entropy)] {
            [first @ Self::Array(_), Self::Array(_)] => [first, Self::Scalar(any_term(entropy))],
            pair => pair,
        }
    }

    fn to_member(&self, entropy: &Entropy, name: &str) -> String {
        let spell = |term: &Term| pick(entropy, TERMS[*term]);
        match self {
            Self::Missing => format!(r#""{}": {{"{name}": 2}}"#, pick(entropy, &[name, "other"])),
            Self::Scalar(term) => format!(r#""{name}": {}"#, spell(term)),
            Self::Array(terms) => {
                let elements: Vec<_> = terms.iter().map(spell).chain(["[2]", "{}"]).collect();
                format!(r#""{name}": [{}]"#, elements.join(", "))
            }
        }
    }
}

struct Document {
    fields: [Field; 2],
    /// The `x` and `y` of each element of `items`.
    items: Vec<[Field; 2]>,
    text: Bytes,
    expires: bool,
}

impl Document {
    fn random(entropy: &Entropy) -> Self {
        let mut fields = Field::random_pair(entropy);
        let outer = fields[0].to_member(entropy, "a");
        let inner = fields[1].to_member(entropy, "b");
        // `items` would be a second array in the index of `a` and `x`.
        let (name, count) =
            if matches!(fields[0], Field::Array(_)) { ("other", 0) } else { ("items", entropy.below(4)) };
        let mut items: Vec<_> = (0..count).map(|_| Field::random_pair(entropy)).collect();
        let to_element =
            |[x, y]: &[Field; 2]| format!("{{{}, {}}}", x.to_member(entropy, "x"), y.to_member(entropy, "y"));
        let elements = items.iter().map(to_element).collect::<Vec<_>>().join(", ");
        let id = entropy.u64();
        let mut text = expand(&format!(r#"{{{outer}, "in": {{{inner}}}, "{name}": [{elements}], "id": {id}}}"#));
        if entropy.chance(0.05) {
            text.pop();
            items.clear();
            fields = [Field::Missing, Field::Missing];
        }
        Self { fields, items, text: text.into(), expires: entropy.chance(0.2) }
    }

    /// Returns the terms of each of its rows.
    fn rows(&self, index: Index) -> Vec<Vec<Term>> {
        let outer: Vec<_> = index.fields.iter().filter_map(|field| self.fields.get(*field)).collect();
        if outer.len() == index.fields.len() {
            return combine(&outer);
        }
        let rows_of = |[x, y]: &[Field; 2]| {
            let all = [&self.fields[0], &self.fields[1], x, y];
            combine(&Vec::from_iter(index.fields.iter().map(|field| all[*field])))
        };
        self.items.iter().flat_map(rows_of).collect()
    }
}

/// Returns the rows of some fields, of which one may be an array.
fn combine(fields: &[&Field]) -> Vec<Vec<Term>> {
    let mut rows = vec![Vec::new()];
    let mut has_array = false;
    for field in fields {
        match field {
            Field::Scalar(term) => rows.iter_mut().for_each(|row| row.push(*term)),
            Field::Array(terms) if !has_array => {
                has_array = true;
                rows = terms.iter().map(|term| [&rows[0][..], &[*term]].concat()).collect();
            }
            Field::Array(_) | Field::Missing => return Vec::new(),
        }
    }
    rows
}

#[derive(Debug)]
struct Query {
    index: Index,
    eq: Vec<Term>,
    from: Option<Term>,
    below: Option<Term>,
    through: Option<Term>,
    begins_with: Option<String>,
    is_reversed: bool,
    options: ListOptions,
}

impl Query {
    fn random(entropy: &Entropy, index: Index) -> Self {
        let fixed = pick(entropy, &[0, 0, 1, 1, index.fields.len()]);
        let one = any_term(entropy);
        let other = pick(entropy, &Vec::from_iter(type_of(one)));
        let sometimes = |bound| (fixed < index.fields.len() && entropy.chance(0.4)).then_some(bound);
        let prefix = match index.is_grouped || entropy.chance(0.2) {
            true => [pick(entropy, &GROUPS), pick(entropy, &["", "", "k"])].concat(),
            false => pick(entropy, &["", "", "g"]).to_owned(),
        };
        let upper = sometimes(one.max(other));
        let is_inclusive = entropy.chance(0.5);
        let start = pick(entropy, &["", "1", "a", "a\0", "aL", "aLONG", "aLONGL", "é"]);
        Self {
            index,
            eq: (0..fixed).map(|_| any_term(entropy)).collect(),
            from: sometimes(one.min(other)),
            below: upper.filter(|_| !is_inclusive),
            through: upper.filter(|_| is_inclusive),
            begins_with: sometimes(one).filter(|term| TYPES[3].contains(term)).map(|_| expand(start)),
            is_reversed: entropy.chance(0.5),
            options: ListOptions {
                prefix: prefix.into(),
                limit: pick(entropy, &[1, 3, 20, 1000]),
                values: entropy.chance(0.5),
                r: pick(entropy, &[Level::Quorum, Level::Quorum, Level::All]),
                ..ListOptions::default()
            },
        }
    }

    fn matches(&self, terms: &[Term]) -> bool {
        let next = || &terms[self.eq.len()];
        terms.starts_with(&self.eq)
            && self.from.is_none_or(|from| (from..type_of(from).end).contains(next()))
            && self.below.is_none_or(|below| (type_of(below).start..below).contains(next()))
            && self.through.is_none_or(|through| (type_of(through).start..=through).contains(next()))
            && self
                .begins_with
                .as_ref()
                .is_none_or(|start| to_json(TERMS[*next()][0]).as_str().is_some_and(|text| text.starts_with(start)))
    }

    async fn send(&self, kv: &dyn Kv, entropy: &Entropy) -> Vec<Row> {
        let operand = |term: Term| to_json(pick(entropy, TERMS[term]));
        let mut query = IndexQuery::new(self.index.name);
        query.eq = self.eq.iter().copied().map(operand).collect();
        query.from = self.from.map(operand);
        query.below = self.below.map(operand);
        query.through = self.through.map(operand);
        query.begins_with.clone_from(&self.begins_with);
        let mut range = ListRange::default().with_index(query);
        range.reverse = self.is_reversed;
        let to_row = |key: KeyView| {
            let siblings = key.values.into_iter().flatten();
            let mut values: Vec<_> = siblings.map(|sibling| sibling.value.unwrap().bytes).collect();
            values.sort();
            (key.term.unwrap(), key.key.as_bytes().clone(), values)
        };
        all_pages(kv, bucket(), &range, self.options.clone()).await.unwrap().into_iter().map(to_row).collect()
    }
}

struct Model {
    keys: BTreeMap<Bytes, Vec<Document>>,
    keeps_siblings: bool,
}

impl Model {
    /// Makes one random change to both the bucket and the model.
    async fn write(&mut self, kv: &dyn Kv, entropy: &Entropy) {
        let name = (0..entropy.below(4)).map(|_| pick(entropy, b"\0k\xFF"));
        let key: Bytes = pick(entropy, &GROUPS).bytes().chain(name).collect();
        let id = ObjectId::new(bucket(), Key::new(key.clone()).unwrap());
        let siblings = self.keys.entry(key).or_default();
        let mut options = WriteOptions::default();
        if !siblings.is_empty() && entropy.chance(0.25) {
            siblings.clear();
            kv.delete(id, options).await.unwrap();
            return;
        }
        if self.keeps_siblings && entropy.chance(0.5) {
            options.context = Some(kv.get(id.clone(), ReadOptions::default()).await.unwrap().context);
        }
        if options.context.is_some() || !self.keeps_siblings {
            siblings.clear();
        }
        let document = Document::random(entropy);
        if document.expires {
            options.ttl = Lifetime::For(30 * SECOND);
        }
        kv.put(id, document.text.clone().into(), options).await.unwrap();
        siblings.push(document);
    }

    fn answer(&self, query: &Query) -> Vec<Row> {
        let mut sorted = BTreeSet::new();
        for (key, siblings) in self.keys.iter().filter(|(key, _)| key.starts_with(&query.options.prefix)) {
            let rows = siblings.iter().flat_map(|document| document.rows(query.index));
            sorted.extend(rows.filter(|terms| query.matches(terms)).map(|terms| (terms, key)));
        }
        let to_row = |(terms, key): (Vec<Term>, &Bytes)| {
            let siblings = self.keys[key].iter().filter(|_| query.options.values);
            let mut values: Vec<_> = siblings.map(|document| document.text.clone()).collect();
            values.sort();
            (terms.iter().map(|term| to_json(TERMS[*term][0])).collect(), key.clone(), values)
        };
        let rows = sorted.into_iter().map(to_row);
        if query.is_reversed { rows.rev().collect() } else { rows.collect() }
    }
}

/// Each round adds an index, so that the first precedes all data. Returns the number of rows compared.
async fn compare(world: &World, entropy: &Entropy, mode: &str, has_groups: bool) -> usize {
    let any_machine = || entropy.below(world.cluster.len() as u64) as usize;
    let any_node = || world.cluster.kv(any_machine()).unwrap();
    let mut indexes: Vec<_> = INDEXES.into_iter().filter(|index| has_groups || !index.is_grouped).collect();
    indexes.sort_by_cached_key(|_| entropy.u64());
    let mut model = Model { keys: BTreeMap::new(), keeps_siblings: mode == "siblings" };
    let mut rows = 0;
    for (round, index) in indexes.iter().enumerate() {
        create(&world.cluster.node(any_machine()).unwrap(), index.name, index.spec()).await;
        world.lose_writes_to(any_machine());
        for _ in 0..60 {
            model.write(&*any_node(), entropy).await;
            // Timestamps order only the writes of different milliseconds.
            world.time.sleep(SECOND / 500).await;
        }
        world.heal();
        if round == 1 {
            world.time.sleep(32 * SECOND).await;
            model.keys.values_mut().for_each(|siblings| siblings.retain(|document| !document.expires));
        }
        for _ in 0..30 {
            let query = Query::random(entropy, pick(entropy, &indexes[..=round]));
            let expected = model.answer(&query);
            assert_eq!(query.send(&*any_node(), entropy).await, expected, "{mode}, round {round}: {query:?}");
            rows += expected.len();
        }
    }
    (0..world.cluster.len()).for_each(|machine| assert_eq!(world.cluster.audit(machine).wrong, [""; 0]));
    rows
}

#[test]
fn paged_queries_equal_a_filtered_sorted_map() {
    let cases = [("siblings", false), ("siblings", true), ("lww", true), ("linearizable", true)];
    for (seed, (mode, has_groups)) in scenario_seeds(20).zip(cases.into_iter().cycle()) {
        sim(seed, |time| async move {
            let world = World::of(time, Setup { hints: false, partitions: 8, ..Setup::new(seed, 4) }).await;
            world.configure(BUCKET, json!({"mode": mode, "group_by": has_groups.then_some("/")})).await;
            let rows = Box::pin(compare(&world, &Entropy::seeded(seed), mode, has_groups)).await;
            assert!(rows > 200, "the queries matched only {rows} rows");
        });
    }
}

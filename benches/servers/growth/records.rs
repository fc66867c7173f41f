//! The data set: JSON user profiles under random keys, each computed from its index.

pub(super) const BUCKET: &str = "records";

const GIVEN_NAMES: [&str; 16] = [
    "Ada", "Bruno", "Chen", "Dalia", "Emeka", "Freya", "Goran", "Hana", "Ivan", "Julia", "Kofi", "Lena", "Mateo",
    "Nadia", "Omar", "Priya",
];
const SYLLABLES: [&str; 16] =
    ["an", "ber", "co", "del", "er", "fa", "gar", "ho", "is", "ka", "lin", "mo", "nov", "ri", "son", "tan"];
const CITIES: [&str; 8] = ["Berlin", "Lagos", "Lima", "Mumbai", "Osaka", "Seattle", "Sydney", "Toronto"];
const PLANS: [&str; 4] = ["free", "basic", "team", "business"];

/// A SplitMix64 generator, which costs nothing to seed for each record.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % limit
    }

    fn choose(&mut self, words: &[&'static str]) -> &'static str {
        words[self.below(words.len() as u64) as usize]
    }
}

/// Returns one of `count` ascending keys. Each is random within its share of the 64-bit numbers.
pub(super) fn key(index: u64, count: u64) -> String {
    let share = u64::MAX / count;
    format!("user:{:016x}", index * share + Random(!index).below(share))
}

pub(super) fn value(index: u64) -> String {
    let mut random = Random(index);
    format!(
        concat!(
            r#"{{"name":"{given} {family}","email":"{family}{number}@example.com","city":"{city}","plan":"{plan}","#,
            r#""created":{created},"balance_cents":{balance},"logins":{logins},"verified":{verified},"#,
            r#""session":"{session:016x}"}}"#,
        ),
        given = random.choose(&GIVEN_NAMES),
        family = [(); 3].map(|()| random.choose(&SYLLABLES)).concat(),
        number = random.below(1000),
        city = random.choose(&CITIES),
        plan = random.choose(&PLANS),
        created = 1_600_000_000 + random.below(150_000_000),
        balance = random.below(1_000_000),
        logins = random.below(1000),
        verified = random.below(4) > 0,
        session = random.below(u64::MAX),
    )
}

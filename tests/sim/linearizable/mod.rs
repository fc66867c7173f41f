//! The guarantee of linearizable buckets (I-LINEAR): a scenario for each rule, and random fault schedules.

mod check;
#[cfg(feature = "unstable")]
mod late_renewal;
mod random;
mod rules;

use quorate::{Bucket, Key, ObjectId};

const BUCKET: &str = "linear";

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(BUCKET).unwrap(), Key::new(key.to_owned()).unwrap())
}

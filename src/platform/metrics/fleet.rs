//! Metrics of a fleet's members.

use super::{Counter, Gauge, group};

group! {
    pub(crate) FleetMetrics {
        data_lost: Gauge = Gauge::default(), "fleet_data_lost",
            "1 while this member of a fleet refuses store requests, because of a loss that has not been accepted";
        data_losses: Counter = Counter::default(), "fleet_data_losses",
            "Losses that this fleet has recorded since it was founded, including accepted ones";
        rejoins: Counter = Counter::default(), "fleet_rejoins",
            "Times that this process has discarded its data and joined its fleet as a new member";
    }
}

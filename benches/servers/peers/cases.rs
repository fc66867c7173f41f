//! The systems, workloads and value sizes that are compared.

use clap::ValueEnum;

use crate::Result;
use crate::client::Protocol;
use crate::launch::{self, Plan};
use crate::load::Mix;
use crate::options::Options;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum System {
    Quorate,
    Etcd,
    EtcdJson,
    Redis,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Etcd => "etcd",
            Self::EtcdJson => "etcd (JSON)",
            Self::Redis => "Redis",
        }
    }

    /// Limits etcd's JSON gateway to small values. With larger ones it would mostly measure base64.
    pub(super) fn runs_at(self, size: Size) -> bool {
        self != Self::EtcdJson || size == Size::Small
    }

    pub(super) fn plan(self, options: &Options) -> Result<Plan> {
        match self {
            Self::Quorate => launch::quorate(options.quorate(), 3, &options.settings, options.first_port),
            Self::Etcd => launch::etcd(Protocol::EtcdGrpc, options.first_port),
            Self::EtcdJson => launch::etcd(Protocol::EtcdJson, options.first_port),
            Self::Redis => launch::redis(options.first_port),
        }
    }
}

/// Workloads in running order. Writes come last, because they add a different number of keys to each system.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Workload {
    A,
    B,
    C,
    Write,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::A => "YCSB A",
            Self::B => "YCSB B",
            Self::C => "YCSB C",
            Self::Write => "Writes",
        }
    }

    pub(super) fn mix(self) -> Mix {
        match self {
            Self::A => Mix::Ycsb { update_share: 0.5 },
            Self::B => Mix::Ycsb { update_share: 0.05 },
            Self::C => Mix::Ycsb { update_share: 0.0 },
            Self::Write => Mix::Insert,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Size {
    #[value(name = "100B")]
    Small,
    #[value(name = "1KiB")]
    Medium,
    #[value(name = "64KiB")]
    Large,
}

impl Size {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Small => "100 B",
            Self::Medium => "1 KiB",
            Self::Large => "64 KiB",
        }
    }

    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Small => 100,
            Self::Medium => 1 << 10,
            Self::Large => 64 << 10,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Case(pub(super) Workload, pub(super) Size);

impl Case {
    pub(super) fn name(self) -> String {
        format!("{}, {}", self.0.name(), self.1.name())
    }
}

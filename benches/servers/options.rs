//! Command-line options that all benchmarks accept.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum, value_parser};

#[derive(Args)]
pub(crate) struct Options {
    /// Run briefly on little data, to check the setup
    #[arg(long)]
    pub(crate) quick: bool,
    /// The Quorate binary to measure. Default: this checkout's release build
    #[arg(long, value_name = "FILE", requires = "build")]
    quorate: Option<PathBuf>,
    /// A description of that binary for the results, such as "LTO build"
    #[arg(long, value_name = "TEXT", requires = "quorate")]
    pub(crate) build: Option<String>,
    /// Change a setting of that binary from its default
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<String>,
    /// The size of the largest data set, in `ranges`, `indexes`, `tail`, `growth`, `join`, `sustained` and `queries`
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1_000..))]
    pub(crate) keys: Option<u64>,
    /// Write the results to this page, even after a quick or filtered run
    #[arg(long, value_name = "FILE")]
    pub(crate) page: Option<PathBuf>,
    /// The first of the 500 loopback ports that the servers may use
    #[arg(long, value_name = "PORT", default_value_t = 24_000, value_parser = value_parser!(u16).range(1024..=65_000))]
    pub(crate) first_port: u16,
}

impl Options {
    /// Returns whether the measured binary is this checkout's and links a RocksDB other than the one that ships.
    pub(crate) fn uses_prebuilt_rocksdb(&self) -> bool {
        self.build.is_none() && option_env!("ROCKSDB_LIB_DIR").is_some()
    }

    pub(crate) fn quorate(&self) -> &Path {
        self.quorate.as_deref().unwrap_or(Path::new(env!("CARGO_BIN_EXE_quorate")))
    }
}

/// Returns the variants that a filter names, or all of them if it is empty.
pub(crate) fn selected<T: ValueEnum + PartialEq>(filter: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|variant| filter.is_empty() || filter.contains(variant)).cloned().collect()
}

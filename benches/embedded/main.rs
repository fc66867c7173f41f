//! Benchmarks of nodes that run in this process, because they use the library's API and not only a server's.
#![allow(clippy::disallowed_methods, reason = "benchmarks run in real time")]

mod launch;
mod load;
#[path = "../servers/process.rs"]
#[allow(dead_code, reason = "only the benchmarks of servers measure processes")]
mod process;
mod repair;
mod tier;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// The same allocator as the server binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(bin_name = "scripts/bench")]
struct Arguments {
    benchmark: Benchmark,
    /// Run briefly on little data, to check the setup
    #[arg(long)]
    quick: bool,
}

#[derive(Clone, ValueEnum)]
enum Benchmark {
    Repair,
    Tier,
}

fn run(arguments: Arguments) -> Result<()> {
    let threads = process::async_threads(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    match arguments.benchmark {
        Benchmark::Repair => runtime.block_on(repair::run(arguments.quick)),
        Benchmark::Tier => runtime.block_on(tier::run(arguments.quick)),
    }
}

fn main() -> ExitCode {
    // `cargo bench` appends this flag.
    let arguments = Arguments::parse_from(std::env::args_os().filter(|argument| argument != "--bench"));
    if let Err(error) = run(arguments) {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

//! The command line of the benchmark suite. All of its benchmarks except `wire` use real sockets.
//! docs/performance.md describes their method.

// A benchmark's output is its result, and it measures wall-clock time.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)]

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};

mod costs;
mod harness;
mod overload;
mod proxies;
mod store;
mod wire;

/// The arguments of `cargo bench --bench suite -- …`.
#[derive(Debug, Parser)]
#[command(name = "suite")]
struct Arguments {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    /// Cargo passes this to every benchmark
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// ferry beside HAProxy, Envoy and nginx
    Proxies(proxies::Arguments),
    /// The CPU time of a call with each feature, beside HAProxy or a plain call
    Costs(costs::Arguments),
    /// Ten million sessions into the store, beside a release and RocksDB used by hand
    Store(store::Arguments),
    /// What an upstream still gets done at three times the load that it can carry
    Overload(overload::Arguments),
    /// Scanning and merging messages, without sockets
    Wire(wire::Arguments),
    /// Run an upstream for `proxies` or `costs`
    #[command(hide = true)]
    Serve(proxies::Serve),
}

fn main() -> Result<()> {
    match Arguments::parse().benchmark {
        Some(Benchmark::Proxies(arguments)) => proxies::run(&arguments),
        Some(Benchmark::Costs(arguments)) => costs::run(&arguments),
        Some(Benchmark::Store(arguments)) => store::run(&arguments),
        Some(Benchmark::Overload(arguments)) => overload::run(&arguments),
        Some(Benchmark::Wire(arguments)) => wire::run(&arguments),
        Some(Benchmark::Serve(serve)) => serve.run(),
        None => Ok(Arguments::command().print_help()?),
    }
}

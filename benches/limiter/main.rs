//! The simulator's command line. It is a benchmark and not a binary, because `cargo install --git`
//! refuses a repository in which two packages have binaries.

fn main() -> std::process::ExitCode {
    ferry_simulator::run()
}

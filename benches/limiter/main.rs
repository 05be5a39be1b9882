//! The simulator's entry point. It is a benchmark rather than a binary, because
//! `cargo install --git` refuses a repository in which two packages have binaries.

fn main() -> std::process::ExitCode {
    ferry_simulator::run()
}

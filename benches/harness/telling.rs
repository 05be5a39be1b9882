//! Lets a benchmark's server process report its address and counters. [`super::asked`] is the
//! benchmark's side.

use std::{
    future::Future,
    io::{self, BufRead, Write},
    net::SocketAddr,
    thread,
};

use anyhow::Result;
use serde::Serialize;
use tokio::sync::oneshot;

/// Prints `address`, and starts a thread that answers each line of stdin with the result of
/// `count`, in JSON. The returned future resolves when stdin is closed, and the server should then
/// exit.
pub(crate) fn told_to_end<C, F>(address: SocketAddr, count: F) -> Result<impl Future<Output = ()>>
where
    C: Serialize,
    F: Fn() -> io::Result<C> + Send + 'static,
{
    let (end, ended) = oneshot::channel::<()>();
    println!("{address}");
    io::stdout().flush()?;
    thread::Builder::new()
        .name("counts".into())
        .spawn(move || {
            // An error means that the benchmark has exited, so the server stops too.
            let _ = answer_counts(&count);
            drop(end);
        })?;
    Ok(async {
        let _ = ended.await;
    })
}

fn answer_counts<C: Serialize>(count: &impl Fn() -> io::Result<C>) -> io::Result<()> {
    for line in io::stdin().lock().lines() {
        line?;
        let mut out = io::stdout().lock();
        serde_json::to_writer(&mut out, &count()?)?;
        writeln!(out)?;
        out.flush()?;
    }
    Ok(())
}

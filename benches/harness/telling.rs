//! The server's side of [`super::asked`]: a server process that reports what it has counted.

use std::{
    future::Future,
    io::{self, BufRead, Write},
    net::SocketAddr,
    thread,
};

use anyhow::Result;
use serde::Serialize;
use tokio::sync::oneshot;

/// Prints the server's address, and from then on answers each line of input with `count`. The
/// future resolves when the input is closed.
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
            // An error means that the benchmark is gone, so the server ends as well.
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

//! Measures the sides of a benchmark's comparison in turn, over several rounds.

use anyhow::Result;

/// Measures each of `sides` once per round, and returns the figures indexed by side and then by
/// round. The order rotates each round, because the first side runs on a colder machine.
pub(crate) fn by_turns<S: Copy, F>(
    rounds: u32,
    sides: &[S],
    name: impl Fn(S) -> String,
    mut measure: impl FnMut(S, u32) -> Result<F>,
) -> Result<Vec<Vec<F>>> {
    let mut figures: Vec<Vec<F>> = sides.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for turn in 0..sides.len() {
            let at = (turn + round as usize) % sides.len();
            eprintln!("round {} of {rounds}: {}", round + 1, name(sides[at]));
            figures[at].push(measure(sides[at], round)?);
        }
    }
    Ok(figures)
}

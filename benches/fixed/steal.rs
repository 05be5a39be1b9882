//! How much of a virtual machine's time its host gave to others: *steal*, in `/proc/stat`.

use std::fs;

/// With more than this part stolen, sides that differ by a twentieth cannot be told apart.
const TOO_MUCH: f64 = 0.05;

/// Clock ticks of all cores since the machine started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    all: f64,
    stolen: f64,
}

impl Ticks {
    /// `None` where there is no `/proc/stat`.
    pub(crate) fn now() -> Option<Self> {
        let stat = fs::read_to_string("/proc/stat").ok()?;
        // Steal is the eighth figure. Those after it count guests once more.
        let figures = stat.split_ascii_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = figures.map(|it| it.parse().ok()).collect::<Option<_>>()?;
        Some(Self {
            all: ticks.iter().sum(),
            stolen: *ticks.get(7)?,
        })
    }

    /// A line on what was stolen since.
    pub(crate) fn report(self) -> Option<String> {
        let now = Self::now()?;
        let part = (now.stolen - self.stolen) / (now.all - self.all).max(1.0);
        let advice = match part > TOO_MUCH {
            true => ": too much to trust these figures; run it again later",
            false => "",
        };
        Some(format!(
            "the host took {:.1} % of the cores' time{advice}",
            part * 100.0
        ))
    }
}

//! Formats the scoreboard as Markdown tables. One compares the rules, and the other shows the
//! default rule with each of its mechanisms disabled in turn.

use std::{fmt::Write as _, ops::Range};

use ferry_layers::{
    internal::{Limiter, Little, Mechanism},
    limit::LimitSettings,
};

use super::{Contender, Drawn, Row, draw, score};
use crate::anchors;

/// The drawn scenarios of the selected rows.
pub(crate) struct Board {
    seeds: Range<u64>,
    rows: Vec<(Row, Vec<Drawn>)>,
    threads: usize,
}

impl Board {
    pub(crate) fn draw(rows: &[Row], seeds: Range<u64>, threads: usize) -> Self {
        let drawn = |row: &Row| (*row, draw(*row, seeds.clone(), threads));
        Self {
            rows: rows.iter().map(drawn).collect(),
            seeds,
            threads,
        }
    }

    fn heading(&self, subject: &str) -> String {
        let (first, last) = (self.seeds.start, self.seeds.end - 1);
        let names = Vec::from_iter(self.rows.iter().map(|(row, _)| row.name())).join(" | ");
        let rule = "---|".repeat(self.rows.len() + 1);
        let release = env!("CARGO_PKG_VERSION");
        format!(
            "Per cent good / collapsed with ferry {release}, on seeds {first} to {last}:\n\n| {subject} | {names} |\n|{rule}"
        )
    }

    fn line(&self, name: &str, limiter: Option<Contender<'_>>) -> String {
        let mut line = format!("\n| {name} |");
        for (_, drawn) in &self.rows {
            _ = write!(line, " {} |", score(drawn, limiter, self.threads));
        }
        line
    }

    /// Returns the table that compares direct calls, a fixed limit of 1, and the rules called
    /// `names`.
    pub(crate) fn rules(&self, names: &[&str]) -> String {
        let mut table = self.heading("rule");
        table += &self.line("direct calls", None);
        table += &self.line("`fixed`, 1", Some(&|| anchors::fixed(1)));
        for name in names {
            table += &self.line(&format!("`{name}`"), Some(&|| anchors::limiter(name)));
            if *name == "little" {
                table += &self.variant("`little`, the true `proxies`", |drawn| {
                    drawn.declaring(drawn.scenario.ferries)
                });
                table += &self.variant("`little`, always `proxies: 1`", |drawn| drawn.declaring(1));
                table += &self.variant("`little`, `linger: 5ms`", |drawn| drawn.lingering(5.0));
                table += &self.variant("`little`, verified", |drawn| drawn.verified(1.0));
                table += &self.variant("the same, wrong by up to 4 times", |drawn| {
                    drawn.verified(4.0)
                });
            }
        }
        table
    }

    /// Returns the table line for `little`, after `change` has modified each scenario's policy.
    fn variant(&self, name: &str, change: fn(&Drawn) -> Drawn) -> String {
        let changed = |(row, drawn): &(Row, Vec<Drawn>)| (*row, drawn.iter().map(change).collect());
        let board = Self {
            seeds: self.seeds.clone(),
            rows: self.rows.iter().map(changed).collect(),
            threads: self.threads,
        };
        board.line(name, Some(&|| anchors::limiter("little")))
    }

    pub(crate) fn mechanisms(&self) -> String {
        let mut table = self.heading("without");
        table += &self.line("nothing", Some(&|| anchors::limiter("little")));
        let settings = LimitSettings::default();
        for mechanism in Mechanism::ALL {
            let rule = || Box::new(Little::without(settings.min, settings.max, *mechanism));
            let name = format!("{mechanism:?}").to_lowercase();
            table += &self.line(&name, Some(&|| Limiter::with_rule(settings, rule())));
        }
        table
    }

    /// Returns a line for each scenario in which the rule `name` is not graded good.
    pub(crate) fn misses(&self, name: &str) -> String {
        let mut lines = String::new();
        for (row, drawn) in &self.rows {
            for miss in score(drawn, Some(&|| anchors::limiter(name)), self.threads).misses {
                _ = writeln!(lines, "{} {miss}", row.name());
            }
        }
        lines
    }
}

//! Declares and reads `upstream.limit`: the algorithm and the bounds of the concurrency limit. Used
//! by `upstream.rs`.

use ferry_layers::limit::{Algorithm, LimitSettings};

use crate::yaml::{
    Found, Keys, Section,
    Takes::{self, *},
    key, names,
};

/// The range of `min` and `max`. No upstream gains from more batches in flight, and far more would
/// exhaust ferry's memory.
const BATCHES: Takes = Count(65_536);

const ALGORITHMS: [(&str, Algorithm); Algorithm::ALL.len()] = {
    let (mut table, mut i) = ([("", Algorithm::Fixed); Algorithm::ALL.len()], 0);
    while i < table.len() {
        table[i] = (Algorithm::ALL[i].name(), Algorithm::ALL[i]);
        i += 1;
    }
    table
};

pub(super) static LIMIT: Keys = Keys::new(&[
    key("algorithm", OneOf(&names(&ALGORITHMS)))
        .default("little")
        .example("fixed")
        .help("How ferry finds the limit."),
    key("min", BATCHES)
        .default("1")
        .example("6")
        .help("The lowest that the limit may fall, in batches in flight."),
    key("max", BATCHES)
        .default("256")
        .example("20")
        .help("The highest that the limit may rise, in batches in flight."),
    key("proxies", Count(65_536))
        .unset("unknown")
        .example("1")
        .help(
            "How many ferry processes share the upstream. With 1, the algorithm little follows a \
             server that becomes slower. Write 1 only if no other proxy or heavy client calls the \
             server. A higher number changes nothing.",
        ),
]);

/// Reads the algorithm and the bounds of the `limit` section. Returns `None` if the bounds are
/// invalid.
pub(super) fn read(limit: &Section<'_>, found: &mut Found) -> Option<LimitSettings> {
    let algorithm = limit.chosen("algorithm", &ALGORITHMS, found);
    let [min, max] = ["min", "max"].map(|key| limit.written_count(key, found));
    let default = |key| LIMIT.key(key).default_by(|it| it.parse::<u32>().ok());
    let mut keys = ["max", "min", "algorithm"].into_iter();
    let place = keys.find_map(|key| limit.node(key));
    let at = place.map_or(limit.at, |node| node.at);
    let (min, max) = match (algorithm, min, max) {
        (Algorithm::Fixed, Some(one), None) | (Algorithm::Fixed, None, Some(one)) => (one, one),
        (Algorithm::Fixed, Some(min), Some(max)) if min == max => (min, max),
        (Algorithm::Fixed, Some(min), Some(max)) => {
            let what = format!(
                "upstream.limit: min {min}, max {max}: must be equal; a fixed limit never moves"
            );
            return found.add(at, what);
        }
        (Algorithm::Fixed, None, None) => {
            let what = "upstream.limit: fixed: must have a value; write max: 20 or so";
            return found.add(at, what);
        }
        (_, min, max) => (
            min.unwrap_or(default("min")),
            max.unwrap_or_else(|| default("max").max(min.unwrap_or(0))),
        ),
    };
    if min > max {
        let what =
            format!("upstream.limit: min {min}: must be at most max, which is {max}; swap them");
        return found.add(at, what);
    }
    Some(LimitSettings {
        algorithm,
        min,
        max,
    })
}

//! Builds the limiters that the scoreboard compares: those that ship with ferry, and a model of
//! Envoy's. The model follows Envoy's published description, parameters and initial limit, but
//! stays within ferry's default bounds.

mod envoy;

use ferry_layers::{
    internal::Limiter,
    limit::{Algorithm, LimitSettings},
};

/// The names of the rules that can be graded, with ferry's default first.
pub(crate) const NAMES: [&str; 5] = ["little", "envoy", "gradient2", "vegas", "aimd"];

/// Returns the limiter called `name`, which must be one of [`NAMES`].
pub(crate) fn limiter(name: &str) -> Limiter {
    let settings = LimitSettings::default();
    if name == "envoy" {
        return Limiter::with_rule(settings, Box::new(envoy::Gradient::default()));
    }
    let shipped = Algorithm::ALL.iter().find(|shipped| shipped.name() == name);
    let algorithm = *shipped.expect("the other names are a policy's");
    Limiter::new(LimitSettings {
        algorithm,
        ..settings
    })
}

/// Returns a limiter with the constant limit `max`.
pub(crate) fn fixed(max: u32) -> Limiter {
    Limiter::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max,
    })
}

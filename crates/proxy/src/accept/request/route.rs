//! Decides from a method's path where its calls go. PURE.

use std::sync::Arc;

use http::HeaderMap;

use super::validate::Validator;
use crate::{
    pipeline::{LimitedCalls, UnmergedCalls},
    telemetry::SeparatingKeys,
};

/// Where a call goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Into the windows of the policy's method with this index.
    Batch(usize),
    /// To the upstream as it came, and observed as the method with this index.
    Observe(usize),
    /// To the upstream as it came.
    Forward,
}

/// The paths that batch or are observed. Calls to any other path are forwarded.
#[derive(Clone, Debug, Default)]
pub struct Router {
    /// By length first. Few paths have the length of the one that is looked up, so it is compared
    /// with few, which costs less than a hash of it.
    routes: Vec<(Box<str>, Route)>,
    pub(super) validators: Vec<Validator>,
    limited: Option<LimitedCalls>,
    pub(super) unmerged: Option<UnmergedCalls>,
    separating: Option<Arc<SeparatingKeys>>,
}

impl Router {
    /// A router for these paths (`/package.Service/Method`), each with the
    /// index of its method.
    pub fn new<'a>(batched: impl IntoIterator<Item = (&'a str, usize)>) -> Self {
        let batched = batched.into_iter();
        Self::default().with(batched.map(|(path, method)| (path, Route::Batch(method))))
    }

    /// Observes calls to these paths as well, and forwards them.
    #[must_use]
    pub fn observing<'a>(self, observed: impl IntoIterator<Item = &'a str>) -> Self {
        let observed = observed.into_iter().enumerate();
        self.with(observed.map(|(method, path)| (path, Route::Observe(method))))
    }

    /// Has the calls of some paths checked before they are routed.
    pub fn validating(self, validators: Vec<Validator>) -> Self {
        Self { validators, ..self }
    }

    /// Has the forwarded calls of some paths wait for the limit.
    pub fn limiting(self, limited: Option<LimitedCalls>) -> Self {
        Self { limited, ..self }
    }

    /// Has calls that cannot share a batch skip the windows.
    pub fn passing(self, unmerged: Option<UnmergedCalls>) -> Self {
        Self { unmerged, ..self }
    }

    /// Shows `separating` the metadata of the calls that are batched or observed.
    pub fn watching(self, separating: Arc<SeparatingKeys>) -> Self {
        let separating = Some(separating);
        Self { separating, ..self }
    }

    /// A call with these `headers` is to be batched or observed.
    #[inline]
    pub(super) fn watch(&self, headers: &HeaderMap) {
        if let Some(separating) = &self.separating {
            separating.on_call(headers);
        }
    }

    /// Where the forwarded calls of `path` wait, and its index there, if they do.
    #[inline]
    pub(super) fn limited(&self, path: &str) -> Option<(&LimitedCalls, usize)> {
        let limited = self.limited.as_ref()?;
        Some((limited, limited.method(path)?))
    }

    /// The index of the validator for `path`, if it has one.
    #[inline]
    pub(super) fn validator(&self, path: &str) -> Option<usize> {
        self.validators.iter().position(|known| known.path == path)
    }

    fn with<'a>(mut self, routes: impl Iterator<Item = (&'a str, Route)>) -> Self {
        for (path, route) in routes {
            match self.place(path) {
                Ok(place) => self.routes[place].1 = route,
                Err(place) => self.routes.insert(place, (path.into(), route)),
            }
        }
        self
    }

    /// The place of a path, or the one that it would have.
    fn place(&self, path: &str) -> Result<usize, usize> {
        self.routes.binary_search_by(|(held, _)| {
            let by_length = held.len().cmp(&path.len());
            by_length.then_with(|| (**held).cmp(path))
        })
    }

    /// The route of a path.
    #[must_use]
    pub fn route(&self, path: &str) -> Route {
        let place = self.place(path);
        place.map_or(Route::Forward, |place| self.routes[place].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_methods_of_the_policy_batch() {
        let batched = [("/s.S/Create", 3), ("/s.S/Set", 5), ("/s.S/Delete", 4)];
        let router = Router::new(batched).observing(["/s.S/Look"]);
        assert_eq!(router.route("/s.S/Look"), Route::Observe(0));
        for (path, method) in batched {
            assert_eq!(router.route(path), Route::Batch(method));
        }
        assert_eq!(router.route("/s.S/create"), Route::Forward);
        assert_eq!(router.route("/s.S/Create/"), Route::Forward);
    }
}

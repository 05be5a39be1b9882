//! Holds the policy in force, and replaces it on a reload. The file watcher, signals, the admin
//! server and reflection all reload through [`ReloadablePolicy`]. A reload is all or nothing: it
//! parses, checks and builds the new policy, and only then swaps it in.
//!
//! If the file does not load, or changes a setting that needs a restart, the old policy stays in
//! force, and the log and the admin pages report why. A call finishes under the policy that
//! accepted it, since a swap replaces the dispatcher only for later calls.

mod changes;
mod identity;
mod releases;
mod restart_only;

use std::{
    collections::VecDeque,
    fmt,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use ferry_layers::internal::lock;
use prometheus::{IntCounterVec, IntGauge};

use self::releases::Releases;
pub use self::releases::Vantage;
use crate::{
    describe::{dropped_idempotency_keys, rule_warnings, stops},
    load::{Reloading, Source},
    sections::{Mode, Policy, Roots},
    yaml::{Faults, FileStamp, is_settled, spelling},
};

/// How often the files are checked. A change takes effect at the second check that sees it, and so
/// within two intervals.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A rejected policy is read again after this many checks, even if its files look unchanged. A file
/// that it names, and that was missing, may have appeared.
const RETRY_CHECKS: u32 = 3;
/// How many reloads are remembered for the admin pages.
const REMEMBERED: usize = 32;

/// The trigger of a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReloadCause {
    /// A file changed.
    File,
    /// SIGHUP.
    Signal,
    /// `POST /reload`, the program that embeds ferry, or a change in the upstream's reflected
    /// descriptors.
    Request,
}

/// One reload and its result.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Reload {
    /// When the reload happened, in seconds since the Unix epoch.
    pub unix_seconds: u64,
    /// The reload's trigger.
    pub cause: ReloadCause,
    /// Whether the new policy is in force.
    pub accepted: bool,
    /// All errors for which the policy was rejected. Empty if it was accepted.
    pub faults: Vec<String>,
}

/// A function that builds the layers for a policy, and swaps them in. If it fails, it returns the
/// reason and changes nothing.
pub type Install = Box<dyn Fn(&Policy) -> Result<(), String> + Send + Sync>;

/// The policy in force, and the means to replace it.
pub struct ReloadablePolicy {
    source: Option<Source>,
    releases: Mutex<Releases>,
    in_force: ArcSwap<Policy>,
    install: Install,
    /// Runs after each accepted reload that an operator has requested.
    on_request: Option<Box<dyn Fn() + Send + Sync>>,
    reloads: IntCounterVec,
    /// 1 while the last reload was rejected, or a rule has errors under the upstream's descriptors.
    refused: IntGauge,
    /// Held during each reload or other change of the policy, so that they run one at a time.
    turn: tokio::sync::Mutex<()>,
    recent: Mutex<VecDeque<Reload>>,
    /// The stamps of the policy's files when they were last read.
    read: Mutex<Vec<FileStamp>>,
}

impl ReloadablePolicy {
    /// Starts with `policy` in force.
    ///
    /// A reload reads the new policy from `source`, if there is one, and puts it into force with
    /// `install`. `reloads` counts reloads by result. The gauge `refused` is 1 while the last
    /// reload was rejected, or a rule has errors under the upstream's descriptors.
    #[must_use]
    pub fn new(
        policy: Policy,
        source: Option<Source>,
        install: Install,
        (reloads, refused): (IntCounterVec, IntGauge),
    ) -> Self {
        for result in [true, false] {
            reloads.with_label_values(&[label(result)]);
        }
        Self {
            releases: Mutex::new(Releases::of(
                source.as_ref().and_then(|it| it.reflected.clone()),
            )),
            source,
            read: Mutex::new(policy.files.clone()),
            in_force: ArcSwap::from_pointee(policy),
            install,
            on_request: None,
            reloads,
            refused,
            turn: tokio::sync::Mutex::default(),
            recent: Mutex::default(),
        }
    }

    /// Runs `then` after each accepted reload that an operator has requested.
    #[must_use]
    pub fn on_request(self, then: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            on_request: Some(Box::new(then)),
            ..self
        }
    }

    /// Returns the policy in force.
    #[must_use]
    pub fn policy(&self) -> Arc<Policy> {
        self.in_force.load_full()
    }

    /// Returns the most recent reloads, oldest first.
    #[must_use]
    pub fn recent(&self) -> Vec<Reload> {
        lock(&self.recent).iter().cloned().collect()
    }

    /// Reads the policy file again.
    ///
    /// When this returns, the new policy is in force if it had no errors. Otherwise the old one
    /// still is.
    pub async fn reload(&self, cause: ReloadCause) -> Reload {
        let _turn = self.turn.lock().await;
        let outcome = self.replace().await;
        if let Some(then) = &self.on_request
            && outcome.is_ok()
            && cause != ReloadCause::File
        {
            then();
        }
        self.note(cause, outcome)
    }

    /// Records a descriptor `set` that reflection has returned. If that changes the running
    /// releases, loads the policy's current text again against them. `from` is the connection that
    /// returned the set, and `open` lists all open connections.
    pub async fn reflect(&self, now: Instant, set: Arc<[u8]>, from: Vantage, open: Vec<Vantage>) {
        // Releases are identified by the descriptors that the rules use, but the rules are known
        // only after the first set has been loaded.
        if lock(&self.releases).rules().is_empty() {
            self.follow_rules().await;
        }
        let _turn = self.turn.lock().await;
        let running = || {
            let releases = lock(&self.releases);
            (releases.identities(), releases.share_connections())
        };
        let before = running();
        self.change_releases(move |releases| releases.on_read(now, set, from, &open))
            .await;
        if before == running() {
            return;
        }
        tracing::info!("the upstream's descriptors were read, so the policy is loaded again");
        let outcome = self.judge_text_in_force().await;
        // If the file was rejected, keep reporting that until `watch` has retried it.
        if !self.was_refused() {
            self.note(ReloadCause::Request, outcome);
        }
    }

    /// Returns the method at `path` in a descriptor `set` from reflection.
    pub fn reflected_method(set: &[u8], path: &str) -> Option<prost_reflect::MethodDescriptor> {
        let pool = crate::method::Descriptors::decode_reflected(set).ok()?;
        identity::method(&pool, path.trim_start_matches('/'))
    }

    /// Makes the rules in force the basis on which releases are identified. Returns whether they
    /// replace earlier rules that named other methods or messages, in which case each replica must
    /// be asked again.
    pub async fn follow_rules(&self) -> bool {
        let _turn = self.turn.lock().await;
        let policy = self.policy();
        let standings = policy.standings.values();
        let rules: Vec<Roots> = standings.map(|standing| standing.roots.clone()).collect();
        if lock(&self.releases).rules() == rules {
            return false;
        }
        let had_rules = !lock(&self.releases).rules().is_empty();
        self.change_releases(|releases| releases.set_rules(rules))
            .await;
        had_rules
    }

    /// Applies `change` to the releases on a blocking thread, since decoding a large descriptor set
    /// would stall calls. The caller must hold `turn`.
    async fn change_releases(&self, change: impl FnOnce(&mut Releases) + Send + 'static) {
        let mut releases = lock(&self.releases).clone();
        let changed = tokio::task::spawn_blocking(move || {
            change(&mut releases);
            releases
        });
        if let Ok(changed) = changed.await {
            *lock(&self.releases) = changed;
        }
    }

    /// Returns whether one of several releases may be gone. Only frequent reflection reads can
    /// confirm that.
    pub fn misses_release(&self, now: Instant) -> bool {
        lock(&self.releases).is_one_missing(now)
    }

    /// Returns whether the upstream's descriptors are likely to change soon: an enforced rule is
    /// stopped, the last reload was rejected, or several releases are running.
    pub fn expects_release(&self) -> bool {
        let is_stopped = self
            .policy()
            .enforced_rules()
            .any(|(_, stop)| stop.is_some());
        is_stopped || self.was_refused() || lock(&self.releases).sets().len() > 1
    }

    /// Loads the text of the policy in force again, against the current releases. It does not read
    /// the policy file: an unrelated error there must not keep a plan in force that no longer fits
    /// the upstream.
    async fn judge_text_in_force(&self) -> Result<(), Vec<String>> {
        let source = self.current_source()?;
        let old = self.policy();
        let text = Arc::clone(&old.text);
        let mut new = load_off_thread(move || source.load(&text)).await?;
        new.files.clone_from(&old.files);
        self.put_into_force(new)
    }

    fn current_source(&self) -> Result<Source, Vec<String>> {
        let Some(mut source) = self.source.clone() else {
            let what = "ferry was started without a policy file; start it with --policy FILE";
            return Err(vec![what.to_owned()]);
        };
        let mut other_sets = lock(&self.releases).sets();
        source.reflected = other_sets.pop();
        source.reloading = Some(Reloading {
            in_force: self.policy(),
            other_sets,
            share_connections: lock(&self.releases).share_connections(),
        });
        Ok(source)
    }

    /// Returns the file that the policy is read from, if any.
    pub fn path(&self) -> Option<&Path> {
        self.source.as_ref().map(Source::path)
    }

    /// Retries a reload that was rejected. The result is reported only if it differs from the last
    /// one.
    async fn retry_refused(&self) {
        let _turn = self.turn.lock().await;
        if !self.was_refused() {
            return; // Another reload succeeded while this one waited for its turn.
        }
        let outcome = self.replace().await;
        let last_faults = lock(&self.recent).back().map(|last| last.faults.clone());
        if outcome.as_ref().err() != last_faults.as_ref() {
            self.note(ReloadCause::File, outcome);
        }
    }

    /// Returns the errors that keep the policy file from being fully in force: those of the last
    /// reload if it was rejected, or else those of the stopped rules.
    pub fn refusal(&self) -> Vec<String> {
        match lock(&self.recent).back() {
            Some(last) if self.source.is_some() && !last.accepted => last.faults.clone(),
            _ => stops::errors(&self.policy()),
        }
    }

    fn was_refused(&self) -> bool {
        let recent = lock(&self.recent);
        recent.back().is_some_and(|last| !last.accepted)
    }

    /// Reports the result of a reload in the metrics, in the log and to the admin pages.
    fn note(&self, cause: ReloadCause, outcome: Result<(), Vec<String>>) -> Reload {
        let reload = Reload {
            unix_seconds: unix_seconds(),
            cause,
            accepted: outcome.is_ok(),
            faults: outcome.err().unwrap_or_default(),
        };
        self.reloads
            .with_label_values(&[label(reload.accepted)])
            .inc();
        // The gauge warns that a restart would fail to load the file, so it needs a file.
        if self.source.is_some() {
            let is_refuted = self.policy().stops().any(|(_, stop)| stop.is_refuted());
            self.refused.set(i64::from(!reload.accepted || is_refuted));
        }
        match reload.accepted {
            true => tracing::info!(?cause, "the policy was reloaded"),
            false => {
                let faults = reload.faults.join("\n");
                tracing::warn!(
                    ?cause,
                    "the policy was not reloaded, and the old one stays in force: {faults}"
                );
            }
        }
        let mut recent = lock(&self.recent);
        if recent.len() == REMEMBERED {
            recent.pop_front();
        }
        recent.push_back(reload.clone());
        reload
    }

    /// Returns the selector of the rule in force for the method `name`, which may omit its service.
    ///
    /// # Errors
    /// Fails unless exactly one rule has that name.
    pub fn selector_named(&self, name: &str) -> Result<String, String> {
        let (policy, name) = (self.policy(), spelling::selector(name));
        let known = Vec::from_iter(policy.methods.iter().map(|method| &method.path[1..]));
        let mut named = known.clone();
        named.retain(|known| *known == name || known.rsplit('/').next() == Some(&name));
        let problem = match named[..] {
            [selector] => return Ok(selector.to_owned()),
            [] if known.is_empty() => "no rule is in force; /plan shows refused ones".to_owned(),
            [] => format!("must be one of the policy's: {}", known.join(", ")),
            _ => format!("must name its service: {}", named.join(" or ")),
        };
        Err(format!("method \"{name}\": {problem}"))
    }

    /// Overrides the mode of one method in the current policy, until the policy file's text
    /// changes. The `selector` may omit its service.
    ///
    /// # Errors
    /// Fails if the policy has no such method, if an incomplete rule would be enforced, or if the
    /// changed policy cannot be put into force.
    pub async fn switch(&self, selector: &str, mode: Mode) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let selector = &self.selector_named(selector)?;
        let mut policy = Policy::clone(&self.policy());
        if mode == Mode::Enforce
            && let Some(why) = policy.incompleteness(&format!("/{selector}"))
        {
            return Err(why);
        }
        let mut methods = policy.methods.iter_mut();
        let method = methods.find(|method| method.path[1..] == *selector);
        let method = method.expect("the policy changes only during a turn");
        let before = std::mem::replace(&mut method.mode, mode).name();
        (self.install)(&policy).map_err(|why| policy.redact(&why))?;
        self.in_force.store(Arc::new(policy));
        let mode = mode.name();
        tracing::warn!(
            "{selector}: mode changed from {before} to {mode}, until the policy's file changes"
        );
        Ok(())
    }

    async fn replace(&self) -> Result<(), Vec<String>> {
        let source = self.current_source()?;
        let old = self.policy();
        // Take the stamps before reading the files, so that a change in between is noticed later. A
        // network mount may hang, so do that on a blocking thread.
        let files = old.files.clone();
        let stamps = move || files.iter().map(FileStamp::refreshed).collect::<Vec<_>>();
        match tokio::task::spawn_blocking(stamps).await {
            Ok(seen) => *lock(&self.read) = seen,
            Err(error) => return Err(vec![format!("the policy loader failed: {error}")]),
        }
        let before = old.upstream.destination.clone();
        // The reflected descriptors belong to the old upstream, and must not cause a policy for
        // another upstream to be rejected. After an error, try again without them.
        let read = move || {
            source.read().or_else(|faults| {
                let pending = source.with_reflected(None).read().ok();
                pending
                    .filter(|new| !new.upstream.destination.is_same_service(&before))
                    .ok_or(faults)
            })
        };
        self.put_into_force(load_off_thread(read).await?)?;
        lock(&self.read).clone_from(&self.policy().files);
        Ok(())
    }

    fn put_into_force(&self, mut new: Policy) -> Result<(), Vec<String>> {
        let old = self.policy();
        let fixed = restart_only::differences(&old, &new);
        if !fixed.is_empty() {
            return Err(fixed);
        }
        // If the policy's text is unchanged, another file has changed, such as a token or a
        // descriptor set. Keep the modes that `switch` has set. Compare the texts rather than the
        // stamps: if all files are mounted from one place, a change to any of them replaces them
        // all.
        if new.text == old.text {
            for method in &mut new.methods {
                let mut before = old.methods.iter();
                let before = before.find(|before| before.path == method.path);
                method.mode = before.map_or(method.mode, |before| before.mode);
            }
        }
        (self.install)(&new).map_err(|why| vec![new.redact(&why)])?;
        if !new.reflection.pending.is_empty() {
            *lock(&self.releases) = Releases::default();
        }
        self.in_force.store(Arc::new(new));
        for change in changes::describe(&old, &self.policy()) {
            tracing::info!("{change}");
        }
        log_warnings(&old, &self.policy());
        Ok(())
    }

    /// Polls the policy's files forever, and reloads when they have changed. Returns at once if
    /// there is no policy file.
    pub async fn watch(&self) {
        let (mut last, mut checks) = (None, 0);
        while self.source.is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let read = lock(&self.read).clone();
            let files = read.clone();
            let stamps = move || files.iter().map(FileStamp::refreshed).collect::<Vec<_>>();
            // This fails only when the runtime shuts down, which ends this task too.
            let Ok(now) = tokio::task::spawn_blocking(stamps).await else {
                return;
            };
            let is_new = now != read;
            if is_settled(&mut last, &read, now) {
                self.reload(ReloadCause::File).await;
                checks = 0;
            } else if !is_new && self.was_refused() {
                checks += 1;
                if checks % RETRY_CHECKS == 0 {
                    self.retry_refused().await;
                }
            }
        }
    }
}

impl fmt::Debug for ReloadablePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReloadablePolicy")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

async fn load_off_thread(
    load: impl FnOnce() -> Result<Policy, Faults> + Send + 'static,
) -> Result<Policy, Vec<String>> {
    match tokio::task::spawn_blocking(load).await {
        Ok(Ok(new)) => Ok(new),
        Ok(Err(faults)) => Err(faults.to_string().lines().map(String::from).collect()),
        Err(error) => Err(vec![format!("the policy loader failed: {error}")]),
    }
}

/// Logs the warnings that `new` has and `old` did not. With reflection, these include the rules'
/// first warnings, since the rules are not compiled at startup. Stops and dropped idempotency keys
/// are logged on every load, since an operator may expect a reload to have ended them.
fn log_warnings(old: &Policy, new: &Policy) {
    let logged = rule_warnings(old);
    let mut warnings = rule_warnings(new);
    warnings.retain(|warning| !logged.contains(warning));
    warnings.extend(dropped_idempotency_keys(new));
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    for path in new.standings.keys() {
        if let Some(notice) = stops::notice(new, path) {
            tracing::warn!("{}: {notice}", &path[1..]);
        } else if old.stop(path).is_some() {
            tracing::info!("{}: the rule fits the upstream again", &path[1..]);
        }
    }
}

const fn label(accepted: bool) -> &'static str {
    match accepted {
        true => "accepted",
        false => "refused",
    }
}

#[allow(clippy::disallowed_methods)] // The time is only displayed; no logic depends on it.
fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use prometheus::Opts;

    use super::*;
    use crate::sections::AddressOverrides;

    #[tokio::test]
    async fn a_reload_looks_at_no_file_on_a_thread_that_serves() {
        // Linux resolves this path to a directory of the calling thread, so the stamp shows which
        // thread took it.
        let file = Path::new("/proc/thread-self/comm");
        let own = std::fs::canonicalize(file).expect("Linux has it");
        let mut policy = Policy::embedded();
        policy.files = vec![FileStamp::of(file)];
        let nowhere = Source::new(
            "/nonexistent/ferry.yaml".into(),
            AddressOverrides::default(),
        );
        let reloads = IntCounterVec::new(Opts::new("reloads", "reloads"), &["result"]);
        let refused = IntGauge::new("refused", "refused");
        let counted = (reloads.expect("a metric"), refused.expect("a metric"));
        let live = ReloadablePolicy::new(policy, Some(nowhere), Box::new(|_| Ok(())), counted);
        assert!(!live.reload(ReloadCause::Signal).await.accepted);
        let seen = format!("{:?}", lock(&live.read));
        assert!(!seen.contains(&own.display().to_string()), "{seen}");
    }
}

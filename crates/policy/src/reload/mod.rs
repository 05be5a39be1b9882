//! The policy in force, and how a new one replaces it: parse, check, build, and only then swap,
//! all or nothing.
//!
//! If a file does not load, or changes what cannot be changed, the log and the admin pages say
//! so and the old policy stays in force. A call is served to its end by the policy under which
//! it was accepted: a swap replaces the dispatcher for the next call, never the one that a
//! call has already passed.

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
use ferry_layers::lock::lock;
use prometheus::{IntCounterVec, IntGauge};

use self::releases::Releases;
pub use self::releases::Vantage;
use crate::{
    describe::{dropped_idempotency_keys, rule_warnings, stops},
    load::{Reloading, Source},
    sections::{Mode, Policy, Roots},
    yaml::{Faults, FileStamp, is_settled, spelling},
};

/// How often the files are checked. A change takes effect at the second check that sees it, so
/// within two of these.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A policy that was refused is read again at every third check, even if its files look
/// unchanged: something that it names and that was missing may exist by now.
const RETRY_CHECKS: u32 = 3;
/// How many reloads are remembered for the admin pages.
const REMEMBERED: usize = 32;

/// What asked for a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReloadCause {
    /// A file changed.
    File,
    /// SIGHUP.
    Signal,
    /// `POST /reload`, or the program that embeds ferry.
    Request,
}

/// One reload and its result.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Reload {
    /// When it happened, in seconds since 1970.
    pub unix_seconds: u64,
    /// What asked for it.
    pub cause: ReloadCause,
    /// Whether the new policy is in force.
    pub accepted: bool,
    /// Why it is not: every fault that was found.
    pub faults: Vec<String>,
}

/// Builds what a policy describes and replaces the old one with it, or returns why that failed
/// and changes nothing.
pub type Install = Box<dyn Fn(&Policy) -> Result<(), String> + Send + Sync>;

/// The policy in force, and the means to replace it.
pub struct ReloadablePolicy {
    source: Option<Source>,
    releases: Mutex<Releases>,
    in_force: ArcSwap<Policy>,
    install: Install,
    /// Runs after each reload that an operator has asked for.
    on_request: Option<Box<dyn Fn() + Send + Sync>>,
    reloads: IntCounterVec,
    /// 1 while the last reload was refused, or a rule is refuted.
    refused: IntGauge,
    /// Held during a reload, so that reloads happen one after the other.
    turn: tokio::sync::Mutex<()>,
    recent: Mutex<VecDeque<Reload>>,
    /// What the files looked like when they were last read.
    read: Mutex<Vec<FileStamp>>,
}

impl ReloadablePolicy {
    /// Starts with `policy` in force.
    ///
    /// Others are read from `source`, if there is one, and put into force by `install`. The
    /// counter counts reloads by result; the gauge is 1 while the last one was refused.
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

    /// Runs `then` after each reload that an operator has asked for, if that was accepted.
    #[doc(hidden)]
    #[must_use]
    pub fn on_request(self, then: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            on_request: Some(Box::new(then)),
            ..self
        }
    }

    /// The policy in force.
    #[must_use]
    pub fn policy(&self) -> Arc<Policy> {
        self.in_force.load_full()
    }

    /// The last reloads, oldest first.
    #[must_use]
    pub fn recent(&self) -> Vec<Reload> {
        lock(&self.recent).iter().cloned().collect()
    }

    /// Reads the policy file again.
    ///
    /// When this returns, the new policy is in force if nothing was wrong with it, and else
    /// the old one still is.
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

    /// Judges the policy in force by the descriptor `set` that a read `from` there has given, while these
    /// connections are `open`.
    #[doc(hidden)]
    pub async fn reflect(&self, now: Instant, set: Arc<[u8]>, from: Vantage, open: Vec<Vantage>) {
        // The rules are known only once the first read has loaded them.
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
        // A file that was refused stays so until `watch` has tried it again.
        if !self.was_refused() {
            self.note(ReloadCause::Request, outcome);
        }
    }

    /// The method at `path`, as a `set` from reflection describes it.
    #[doc(hidden)]
    pub fn reflected_method(set: &[u8], path: &str) -> Option<prost_reflect::MethodDescriptor> {
        let pool = crate::method::Descriptors::decode_reflected(set).ok()?;
        identity::method(&pool, path.trim_start_matches('/'))
    }

    /// Tells releases apart by the rules that are now in force. Returns whether they read other descriptors
    /// than the earlier rules, so that each replica must be asked again.
    #[doc(hidden)]
    pub async fn follow_rules(&self) -> bool {
        let _turn = self.turn.lock().await;
        let policy = self.policy();
        let standings = policy.extensions().standings.values();
        let rules: Vec<Roots> = standings.map(|standing| standing.roots.clone()).collect();
        if lock(&self.releases).rules() == rules {
            return false;
        }
        let had_rules = !lock(&self.releases).rules().is_empty();
        self.change_releases(|releases| releases.set_rules(rules))
            .await;
        had_rules
    }

    /// A large set takes long to decode, so no thread that serves calls does that. The caller has the turn.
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

    /// Whether one of the upstream's releases may be gone, so that only frequent reads can tell.
    #[doc(hidden)]
    pub fn misses_release(&self, now: Instant) -> bool {
        lock(&self.releases).is_one_missing(now)
    }

    /// Whether the descriptors may change soon: a rule is stopped or refused, or several releases run.
    #[doc(hidden)]
    pub fn expects_release(&self) -> bool {
        let is_stopped = self
            .policy()
            .enforced_rules()
            .any(|(_, stop)| stop.is_some());
        is_stopped || self.was_refused() || lock(&self.releases).sets().len() > 1
    }

    /// The file may have an unrelated mistake, which must not keep a refuted plan in force.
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

    /// The file that the policy is read from, if any.
    #[doc(hidden)]
    pub fn path(&self) -> Option<&Path> {
        self.source.as_ref().map(Source::path)
    }

    /// Reloads a policy that was refused. The result is reported only if it has changed.
    async fn retry_refused(&self) {
        let _turn = self.turn.lock().await;
        if !self.was_refused() {
            return; // Another reload succeeded while this one waited for its turn.
        }
        let outcome = self.replace().await;
        let told = lock(&self.recent).back().map(|last| last.faults.clone());
        if outcome.as_ref().err() != told.as_ref() {
            self.note(ReloadCause::File, outcome);
        }
    }

    /// Why the policy's file is not wholly in force; empty if it is.
    #[doc(hidden)]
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
        // Without a file there is nothing that a restart would fail to load.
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

    /// Puts one method of the current policy into another mode, until the policy's own file
    /// changes.
    ///
    /// # Errors
    /// If the policy has no such method, or if the changed policy cannot be put into force.
    pub async fn switch(&self, selector: &str, mode: Mode) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let selector = &spelling::selector(selector);
        let mut policy = Policy::clone(&self.policy());
        let mut methods = policy.methods.iter_mut();
        let Some(method) = methods.find(|method| method.path[1..] == *selector) else {
            if policy.methods.is_empty() {
                return Err(format!(
                    "method \"{selector}\": no rule is in force; /plan shows refused ones"
                ));
            }
            let known: Vec<_> = policy.methods.iter().map(|m| &m.path[1..]).collect();
            return Err(format!(
                "method \"{selector}\": must be one of the policy's: {}",
                known.join(", ")
            ));
        };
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
        // Taken before the files are read, so that a change in between is noticed later. A
        // network mount may not answer, so no thread that serves calls asks it.
        let files = old.files.clone();
        let stamps = move || files.iter().map(FileStamp::refreshed).collect::<Vec<_>>();
        match tokio::task::spawn_blocking(stamps).await {
            Ok(seen) => *lock(&self.read) = seen,
            Err(error) => return Err(vec![format!("the policy loader failed: {error}")]),
        }
        let before = old.upstream.clone();
        // The descriptors of the old upstream must not refuse a policy for another one.
        let read = move || {
            source.read().or_else(|faults| {
                let pending = source.with_reflected(None).read().ok();
                pending.filter(|new| new.upstream != before).ok_or(faults)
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
        // If the policy's own file says the same as before, another file has changed, such as a
        // token or a descriptor set. Modes that differ from the file were set by `switch`, and
        // stay. The texts are compared and not the stamps, because where all files are mounted
        // from one place, a change to any of them replaces them all.
        if new.text == old.text {
            for method in &mut new.methods {
                let mut before = old.methods.iter();
                let before = before.find(|before| before.path == method.path);
                method.mode = before.map_or(method.mode, |before| before.mode);
            }
        }
        (self.install)(&new).map_err(|why| vec![new.redact(&why)])?;
        if !new.reflection().pending.is_empty() {
            *lock(&self.releases) = Releases::default();
        }
        self.in_force.store(Arc::new(new));
        log_warnings(&old, &self.policy());
        Ok(())
    }

    /// Checks the policy's files for ever, and reloads when they have changed.
    pub async fn watch(&self) {
        let (mut last, mut checks) = (None, 0);
        while self.source.is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let read = lock(&self.read).clone();
            let files = read.clone();
            let stamps = move || files.iter().map(FileStamp::refreshed).collect::<Vec<_>>();
            // This fails only when the runtime ends, and this task with it.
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

/// Logs the warnings that a load has added: under reflection, the start does not know the rules yet.
/// Repeats each stop and each dropped idempotency key, since an operator who reloads may expect that to end it.
fn log_warnings(old: &Policy, new: &Policy) {
    let logged = rule_warnings(old);
    let mut warnings = rule_warnings(new);
    warnings.retain(|warning| !logged.contains(warning));
    warnings.extend(dropped_idempotency_keys(new));
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    for path in new.extensions().standings.keys() {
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

#[allow(clippy::disallowed_methods)] // only shown to people; nothing depends on it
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
        // Linux resolves this to a folder of the thread that asks, so the stamp tells who looked.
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

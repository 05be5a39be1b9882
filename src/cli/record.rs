//! `ferry record`: forwards the calls of real clients, and saves a few of them as samples for
//! `ferry verify`.

use std::{net::SocketAddr, path::Path, pin::pin, process::ExitCode, sync::Arc, time::Duration};

use anyhow::Result;
use ferry_policy::AddressOverrides;
use ferry_proxy::accept::request::tap::Tap;
use ferry_verify::Recorder;

use super::{
    files::{Files, add_flag, add_headers},
    print_line,
    proxy::{AskedBy, announce, drain},
    service::{self, Described, Header},
    signals::Signals,
    stderr::say,
};
use crate::stack::{Stack, open_files};

/// The interval between progress reports.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// The flags of `ferry record`.
#[derive(Debug, clap::Args)]
pub(super) struct Record {
    #[command(flatten)]
    files: Files,
    /// Listen at this address instead of the policy's
    #[arg(long, value_name = "ADDRESS", value_parser = super::listen_address)]
    listen: Option<SocketAddr>,
    /// Also record this method, which the policy lacks; repeat it for several
    #[arg(long, value_name = "METHOD", value_delimiter = ',')]
    method: Vec<String>,
    /// Also save the fields that are marked or named as secrets, such as passwords
    #[arg(long)]
    keep_secrets: bool,
    /// Send this header with the reflection calls; repeat it for several
    #[arg(long, short = 'H', value_name = "NAME:VALUE", value_parser = service::header)]
    header: Vec<Header>,
    #[command(flatten)]
    pub(super) log: super::Logging,
}

impl Record {
    pub(super) async fn run(self) -> Result<ExitCode> {
        let source = self.files.source(AddressOverrides {
            listen: self.listen,
            admin: None,
        })?;
        let Described {
            policy,
            descriptors,
            ..
        } = Described::read(source.with_incomplete_rules(), &self.header).await?;
        // Fail early if the policy uses the embedded store, which has no endpoint to forward to.
        service::client(&policy)?;
        let mut recorder =
            Recorder::open(self.files.samples(), &policy, &descriptors, &self.method)?;
        if self.keep_secrets {
            recorder.keep_secrets();
        }
        let (tap, mut exchanges) = Tap::new(recorder.paths(), recorder.lifts());
        let mut signals = Signals::listen()?;
        open_files::raise_limit(open_files::per_connection(&policy), &policy.guards);
        let stack = Stack::tapped(&policy, Arc::clone(&tap)).await?;
        announce("ferry record", &stack);
        say(format_args!(
            "Point a client there, and end with Ctrl-C. Its messages are added to {}, with any personal data{}.",
            self.files.samples().display(),
            if self.keep_secrets {
                " and secrets"
            } else {
                ""
            }
        ));

        // Drain in a separate task, so that saving a large call does not delay the shutdown.
        let mut ended = pin!(tokio::spawn(async move {
            signals.shutdown_requested().await;
            drain(stack, AskedBy::Signal).await
        }));
        let mut news = tokio::time::interval(PROGRESS_EVERY);
        let mut saved = Ok(());
        let mut withheld = Vec::new();
        let code = loop {
            tokio::select! {
                biased;
                _ = news.tick() => {
                    if recorder.withheld() != withheld {
                        withheld = recorder.withheld();
                        let mut line = "Headers that may be credentials are not stored. Give verify".to_owned();
                        add_headers(&mut line, &withheld);
                        say(line);
                    }
                    if saved.is_ok() {
                        recorder.news(&tap.counts()).into_iter().for_each(say);
                    }
                }
                Some(exchange) = exchanges.recv() => {
                    if saved.is_ok() {
                        saved = recorder.offer(&exchange).inspect_err(|error| {
                            say(format_args!("error: {error:#}; calls are still forwarded"));
                        });
                    }
                }
                code = &mut ended => break code??,
            }
        };
        saved?;
        super::stderr::finish();
        recorder
            .summary(&tap.counts())
            .into_iter()
            .try_for_each(print_line)?;
        let folder = self.files.policy().parent().unwrap_or(Path::new(""));
        let rules = recorder.rules_to_complete(folder);
        let has_calls = tap.counts().values().any(|calls| *calls > 0);
        let next = if !rules.is_empty() || !has_calls {
            print_line(ferry_verify::address_line(&policy))?;
            format!("Next: {}", self.record_command())
        } else if recorder.has_samples() {
            format!("Next: {}", self.verify_command(&recorder))
        } else {
            format!(
                "No call was saved, for the reasons above. To try another client or policy, point the client at {} and run: {}",
                ferry_verify::client_address(&policy),
                self.record_command()
            )
        };
        rules.into_iter().try_for_each(print_line)?;
        print_line(next)?;
        Ok(code)
    }

    /// Returns the command line that repeats this recording.
    fn record_command(&self) -> String {
        let mut line = self.files.command("record");
        if let Some(address) = self.listen {
            add_flag(&mut line, "--listen", address);
        }
        for method in &self.method {
            add_flag(&mut line, "--method", method);
        }
        if self.keep_secrets {
            line += " --keep-secrets";
        }
        add_headers(&mut line, service::headers(&self.header).keys());
        line
    }

    fn verify_command(&self, recorder: &Recorder<'_>) -> String {
        // Allow writes even if only reads were recorded: drafted samples may create the records
        // that those reads need.
        let mut line = self.files.command("verify") + " --allow-writes --write";
        let mut names = std::collections::BTreeSet::from_iter(recorder.withheld());
        names.extend(self.header.iter().map(|Header(name, _)| name.to_string()));
        add_headers(&mut line, names);
        line
    }
}

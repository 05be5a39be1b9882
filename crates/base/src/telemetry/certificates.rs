//! The metric for the expiry of ferry's own certificates, which both the proxy and the store
//! export. It is computed at each scrape, because the certificate files may have been replaced.

use std::cmp::Reverse;

use prometheus::{
    IntGaugeVec, Registry,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use super::{names, options::opts};

/// The earliest expiry among the certificates in one file.
#[derive(Clone, Debug)]
pub struct CertificateExpiry {
    /// The file's path.
    pub file: String,
    /// The expiry, as Unix time in seconds.
    pub at: i64,
}

impl CertificateExpiry {
    /// Registers the expiry metric in `registry`. Each scrape calls `look` for the current values.
    ///
    /// # Errors
    /// If the registry already has this metric.
    pub fn register(
        registry: &Registry,
        look: impl Fn() -> Vec<Self> + Send + Sync + 'static,
    ) -> prometheus::Result<()> {
        let blank = blank()?;
        registry.register(Box::new(Certificates { blank, look }))
    }
}

struct Certificates<L> {
    /// Never has a series; only describes the metric.
    blank: IntGaugeVec,
    look: L,
}

fn blank() -> prometheus::Result<IntGaugeVec> {
    IntGaugeVec::new(opts(names::CERTIFICATE_EXPIRY), &["file"])
}

impl<L: Fn() -> Vec<CertificateExpiry> + Send + Sync> Collector for Certificates<L> {
    fn desc(&self) -> Vec<&Desc> {
        self.blank.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        // Use new gauges for each scrape: a reload may have dropped a file, and two scrapes may run
        // at once.
        let gauges = blank().expect("such gauges are registered");
        let mut expiries = (self.look)();
        // A file may be listed twice, and one of its users may still hold its old contents. Set the
        // earliest expiry last, so that it wins.
        expiries.sort_by_key(|expiry| Reverse(expiry.at));
        for CertificateExpiry { file, at } in expiries {
            gauges.with_label_values(&[file]).set(at);
        }
        gauges.collect()
    }
}

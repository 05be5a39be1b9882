//! When the certificates that ferry uses expire. This is read when somebody asks, since their files
//! may have been replaced.

use std::cmp::Reverse;

use prometheus::{
    IntGaugeVec, Registry,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use super::{names, options::opts};

/// When the first certificate in a file expires.
#[derive(Clone, Debug)]
pub struct CertificateExpiry {
    /// The file's path.
    pub file: String,
    /// In seconds since 1970.
    pub at: i64,
}

impl CertificateExpiry {
    /// Has `registry` show what `look` finds at each scrape.
    ///
    /// # Errors
    /// If the registry already shows such files.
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
        // New each time: a reload may have taken files away, and two may ask at once.
        let gauges = blank().expect("such gauges are registered");
        let mut expiries = (self.look)();
        // If two places use the same file, one may still use what was in it before.
        expiries.sort_by_key(|expiry| Reverse(expiry.at));
        for CertificateExpiry { file, at } in expiries {
            gauges.with_label_values(&[file]).set(at);
        }
        gauges.collect()
    }
}

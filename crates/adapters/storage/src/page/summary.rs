//! Which metrics and jobs a small page has.
//!
//! The last minutes of a copied log are dozens of small pages that each list every series. Without
//! a summary, every query would decompress the keys of all of them.

use super::Cache;
use super::{Page, decode_key, metric_of};
use crate::error::Result;
use peermon_model::Selector;
use peermon_model::names::{JOB, NAME_LABEL};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};

/// The size of the largest page that is summarised. A larger one has a useful directory.
pub(super) const PAGE_BYTES_MAX: u64 = 64 << 10;
/// The memory of a summary's jobs. A small page can expand to any number of them.
const JOBS_BYTES_MAX: usize = 2 << 10;

#[derive(Debug)]
pub(super) struct Summary {
    /// The hashes of the metric names, in ascending order.
    metrics: Box<[u16]>,
    /// `None` if they are too many.
    jobs: Option<Box<[String]>>,
}

impl Summary {
    pub(super) fn of(page: &Page) -> Result<Summary> {
        let mut metrics = BTreeSet::new();
        let mut jobs = BTreeSet::new();
        let mut jobs_bytes = 0;
        for section in page.sections(&Cache::default(), |_| true)? {
            let mut keys = section.keys()?;
            while keys.advance()?.is_some() {
                let name = metric_of(keys.key()).split_last().map(|(_, name)| name);
                metrics.insert(hash(name.unwrap_or_default()));
                if jobs_bytes <= JOBS_BYTES_MAX
                    && keys.key().windows(JOB.len()).any(|w| w == JOB.as_bytes())
                {
                    let job = decode_key(keys.key(), "")?.label(JOB).to_owned();
                    let bytes = size_of::<String>() + job.len();
                    if jobs.insert(job) {
                        jobs_bytes += bytes;
                    }
                }
            }
        }
        // Series without the label have this job.
        jobs.insert(peermon_model::names::NODE_JOB.to_owned());
        Ok(Summary {
            metrics: metrics.into_iter().collect(),
            jobs: (jobs_bytes <= JOBS_BYTES_MAX).then(|| jobs.into_iter().collect()),
        })
    }

    /// Returns false only if `selector` matches no series of the page.
    pub(super) fn may_match(&self, selector: &Selector) -> bool {
        let has_name = |name: &String| self.metrics.binary_search(&hash(name.as_bytes())).is_ok();
        let has_job = |jobs: &[String]| jobs.iter().any(|job| selector.matches_label(JOB, job));
        let names = selector.possible_values(NAME_LABEL);
        names.is_none_or(|names| names.iter().any(has_name))
            && self.jobs.as_deref().is_none_or(has_job)
    }
}

fn hash(name: &[u8]) -> u16 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish() as u16
}

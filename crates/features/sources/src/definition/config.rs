//! The `[[source]]` tables of the local configuration.

use crate::api::SourceDefinition;
use crate::definition::scrape_job::Job;
use crate::definition::spec::Origin;
use crate::error::{DefinitionError, DefinitionError::Invalid};
use peermon_options::OptionSpec;
use serde::Deserialize;
use std::collections::BTreeSet;

pub(crate) const SOURCES: OptionSpec = OptionSpec::tables::<FileSources>(
    "source",
    r#"Reads metrics from another system; see docs/guides/sources.md. Repeat the table for each source.
```toml
[[source]]
kind = "prometheus"
target = "http://db1:9187/metrics"
interval = "30s"
```"#,
);

/// Valid `[[source]]` tables, with distinct names.
#[derive(Default, Deserialize)]
#[serde(try_from = "Vec<SourceDefinition>")]
pub(crate) struct FileSources(pub(crate) Vec<Job>);

impl TryFrom<Vec<SourceDefinition>> for FileSources {
    type Error = DefinitionError;

    fn try_from(tables: Vec<SourceDefinition>) -> Result<FileSources, DefinitionError> {
        let mut jobs = Vec::new();
        let mut names = BTreeSet::new();
        for (index, table) in tables.into_iter().enumerate() {
            let job = Job::new(table, Origin::File)
                .map_err(|error| DefinitionError::part(format!("source {}", index + 1), error))?;
            if !names.insert(job.name().to_string()) {
                return Err(Invalid(format!(
                    "two sources are named {:?}; set `name` on one of them",
                    job.name()
                )));
            }
            jobs.push(job);
        }
        Ok(FileSources(jobs))
    }
}

//! Runs a source once, without a daemon.

use crate::api::{SourceDefinition, SourceTest, TestSample};
use crate::buffer::Jobs;
use crate::env::Env;
use crate::kinds;
use crate::source::{self, Source};
use crate::spec::Origin;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// One run of a source, with the privileges of this process.
pub struct Trial {
    source: Box<dyn Source>,
    env: Env,
}

impl Trial {
    /// Prepares a run. Samples that describe this machine get the target `node`.
    ///
    /// # Errors
    ///
    /// Fails if the definition is invalid.
    pub fn new(definition: SourceDefinition, node: &str) -> Result<Trial, String> {
        let spec = kinds::validate(definition, Origin::File)?;
        Ok(Trial {
            source: kinds::build(&spec)?,
            env: Env::new(Arc::new(spec), node, None, Jobs::default()),
        })
    }

    /// Returns the address of a listener, and for how long it will listen.
    pub fn listens(&self) -> Option<(SocketAddr, Duration)> {
        let spec = self.env.spec();
        Some((spec.address().ok()?, spec.timeout))
    }

    /// Polls once, or listens until the timeout. It ends early if `interrupted` completes.
    pub async fn run(mut self, interrupted: impl Future<Output = ()>) -> SourceTest {
        let spec = self.env.spec();
        let source = &mut *self.source;
        let result = if spec.is_listener() {
            tokio::select! {
                result = source.run(&self.env) => result,
                () = tokio::time::sleep(spec.timeout) => Ok(()),
                () = interrupted => Ok(()),
            }
        } else {
            tokio::select! {
                result = source::poll(source, &self.env) => result,
                () = interrupted => Err("interrupted".into()),
            }
        };
        self.env.report(result)
    }
}

impl Env {
    /// Takes everything that the source has reported.
    pub(crate) fn report(&self, result: Result<(), String>) -> SourceTest {
        let mut buffer = self.buffer();
        let series = buffer.series.take_all();
        let samples = series.into_iter().map(|entry| TestSample {
            target: entry.key().target.clone(),
            metric: entry.key().metric.clone(),
            labels: entry.key().labels.to_map(),
            value: entry.value(),
            unit: entry.unit,
            kind: entry.kind(),
        });
        let targets = std::mem::take(&mut buffer.targets).into_iter();
        let facts = targets.map(|(name, target)| (name, target.facts));
        SourceTest {
            samples: samples.collect(),
            facts: facts.filter(|(_, facts)| !facts.is_empty()).collect(),
            events: std::mem::take(&mut buffer.events),
            warnings: buffer.take_warnings(),
            error: result.err(),
        }
    }
}

/// Helpers for the tests of each kind.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// Creates a source and its environment from a definition in JSON, on a node named `here`.
    pub(crate) fn source(definition: serde_json::Value) -> (Box<dyn Source>, Env) {
        let definition = serde_json::from_value(definition).expect("a definition");
        let spec =
            kinds::validate(definition, Origin::File).unwrap_or_else(|error| panic!("{error}"));
        let source = kinds::build(&spec).expect("a valid source");
        (
            source,
            Env::new(Arc::new(spec), "here", None, Jobs::default()),
        )
    }

    /// Polls a source once.
    pub(crate) async fn poll(definition: serde_json::Value) -> SourceTest {
        let (mut source, env) = source(definition);
        env.report(source::poll(&mut *source, &env).await)
    }

    /// Polls a source from the cluster settings once, on a node with this configuration.
    pub(crate) async fn poll_setting(definition: serde_json::Value, config: &str) -> SourceTest {
        let definition = serde_json::from_value(definition).expect("a definition");
        let spec = kinds::validate(definition, Origin::Settings).expect("a valid definition");
        let mut source = kinds::build(&spec).expect("a valid source");
        let cluster = peermon_runtime::testing::Cluster::new(0, &[]);
        let env = Env::new(
            Arc::new(spec),
            "here",
            Some(cluster.add(config)),
            Jobs::default(),
        );
        env.report(source::poll(&mut *source, &env).await)
    }

    /// Formats each sample as `target metric{labels} value`, without the label `job`.
    pub(crate) fn lines(test: &SourceTest) -> Vec<String> {
        let line = |sample: &TestSample| {
            let mut key = peermon_model::SeriesKey {
                target: sample.target.clone(),
                metric: sample.metric.clone(),
                labels: (&sample.labels).into(),
            };
            key.labels.remove("job");
            format!("{} {key} {}", key.target, sample.value)
        };
        test.samples.iter().map(line).collect()
    }
}

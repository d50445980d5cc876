//! Runs a source once, without a daemon.

use crate::api::{SourceDefinition, SourceTest, TestSample};
use crate::definition::scrape_job::Job;
use crate::definition::spec::{Origin, Spec};
use crate::error::RunError;
use crate::kinds;
use crate::polling::buffer::Jobs;
use crate::polling::env::Env;
use crate::polling::source;
use futures_util::future::{FutureExt, Shared};
use futures_util::{StreamExt, stream};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The targets that are polled at once.
const POLLS_MAX: usize = 32;

/// One run of a source, with the privileges of this process.
pub struct Trial {
    job: Job,
    node: String,
}

impl Trial {
    /// Prepares a run. Samples that describe this machine get the target `node`.
    ///
    /// # Errors
    ///
    /// Fails if the definition is invalid.
    pub fn new(definition: SourceDefinition, node: &str) -> Result<Trial, peermon_api::Error> {
        Ok(Trial {
            job: Job::new(definition, Origin::File)?,
            node: node.into(),
        })
    }

    /// Returns the address of a listener, and for how long it will listen.
    pub fn listens(&self) -> Option<(SocketAddr, Duration)> {
        let spec = &self.job.spec;
        Some((spec.address().ok()?, spec.timeout))
    }

    /// Discovers the targets and polls each once, or listens until the timeout. It ends early if
    /// `interrupted` completes.
    pub async fn run(self, interrupted: impl Future<Output = ()>) -> SourceTest {
        let mut test = SourceTest::default();
        let mut groups = Vec::new();
        for mechanism in &self.job.mechanisms {
            let (found, error) = mechanism
                .try_once(&self.env(Spec::clone(&self.job.spec)))
                .await;
            groups.extend(found);
            test.error = test.error.or(error.map(|error| error.to_string()));
        }
        let resolved = self.job.resolve(groups.iter());
        let dropped = resolved.dropped.iter();
        test.warnings
            .extend(dropped.map(|one| format!("dropped {}: {}", one.address(), one.reason)));

        let interrupted = interrupted.shared();
        let runs = resolved
            .targets
            .iter()
            .map(|target| self.run_one(self.job.spec_of(target), interrupted.clone()));
        let results: Vec<_> = stream::iter(runs).buffered(POLLS_MAX).collect().await;
        for (target, mut one) in resolved.targets.iter().zip(results) {
            let name = target.instance().filter(|_| !self.job.spec.is_single);
            let named = |text: String| name.map_or(text.clone(), |name| format!("{name}: {text}"));
            test.samples.append(&mut one.samples);
            test.facts.append(&mut one.facts);
            test.events.append(&mut one.events);
            test.warnings.extend(one.warnings.into_iter().map(named));
            match test.error {
                Some(_) => test.warnings.extend(one.error.map(named)),
                None => test.error = one.error.map(named),
            }
        }
        test
    }

    async fn run_one(
        &self,
        spec: Spec,
        interrupted: Shared<impl Future<Output = ()>>,
    ) -> SourceTest {
        let env = self.env(spec);
        let spec = env.spec();
        let result = match kinds::build(spec) {
            Err(error) => Err(error.into()),
            Ok(mut source) if spec.is_listener() => tokio::select! {
                result = source.run(&env) => result,
                () = tokio::time::sleep(spec.timeout) => Ok(()),
                () = interrupted => Ok(()),
            },
            Ok(mut source) => tokio::select! {
                result = source::poll(&mut *source, &env) => result,
                () = interrupted => Err(RunError::Stopped("interrupted")),
            },
        };
        env.report(result)
    }

    fn env(&self, spec: Spec) -> Env {
        Env::new(Arc::new(spec), &self.node, None, Jobs::default())
    }
}

impl Env {
    /// Takes everything that the source has reported.
    pub(crate) fn report(&self, result: Result<(), RunError>) -> SourceTest {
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
            error: result.err().map(|error| error.to_string()),
        }
    }
}

/// Helpers for the tests of each kind.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::polling::source::Source;

    /// Creates a source and its environment from a definition in JSON, on a node named `here`.
    pub(crate) fn source(definition: serde_json::Value) -> (Box<dyn Source>, Env) {
        let definition = serde_json::from_value(definition).expect("a definition");
        let spec = crate::definition::scrape_job::validate(definition, Origin::File)
            .unwrap_or_else(|error| panic!("{error}"));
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
        let spec = crate::definition::scrape_job::validate(definition, Origin::Settings)
            .expect("a valid definition");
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

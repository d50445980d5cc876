//! The history of a job on one of its nodes.

use super::{JobFacts, PartFacts};
use crate::causes::Victim;
use crate::history::{History, Read, Series, Wanted, named};
use crate::saturation::DURATION_MIN;
use crate::signals::{CPU_BUSY, Signals};
use crate::{HOUR, MINUTE, STEP, Times, length, mean, words};
use peermon_api::workloads::{CPU, CPU_PRESSURE, IO_PRESSURE, MEMORY_PRESSURE, THROTTLED};
use peermon_api::{Error, gpus};

pub(super) const NODE_CPU_PRESSURE: &str = "pressure.cpu";
pub(super) const CPU_THROTTLES: &str = "peermon_cpu_throttles_total";
pub(super) const FAULT: &str = "peermon_hardware_fault";
pub(super) const GPU_SLOWDOWN: &str = "peermon_gpu_hardware_slowdown";
/// The points of each series. A longer job is read in longer steps.
const POINTS_MAX: i64 = 3000;
/// What lasts for less than this part of a job has not slowed it much.
const SHARE_MIN: f64 = 0.01;
/// A job that uses fewer CPUs than this is idle.
pub(super) const IDLE_CPUS: f64 = 0.05;

/// A job on one node.
pub(super) struct Part<'a> {
    pub(super) history: &'a dyn History,
    pub(super) job: &'a JobFacts,
    pub(super) facts: &'a PartFacts,
    pub(super) times: Times,
    pub(super) step: i64,
    pub(super) signals: Signals,
    /// The job's own series, and those of the node's GPUs and faults.
    series: Vec<Series>,
}

impl<'a> Part<'a> {
    pub(super) async fn read(
        history: &'a dyn History,
        job: &'a JobFacts,
        facts: &'a PartFacts,
    ) -> Result<Part<'a>, Error> {
        let times = job.times();
        // The hour before it shows what its neighbours usually do.
        let read = times.start - HOUR..times.end + 2 * STEP;
        let step = match length(&read) / POINTS_MAX {
            ..=STEP => STEP,
            seconds => (seconds / MINUTE + 1) * MINUTE,
        };

        let mut wanted = Signals::wanted();
        wanted.extend([NODE_CPU_PRESSURE, CPU_THROTTLES, FAULT].map(Wanted::from));
        wanted.extend(
            [
                &CPU,
                &THROTTLED,
                &CPU_PRESSURE,
                &MEMORY_PRESSURE,
                &IO_PRESSURE,
            ]
            .map(|metric| Wanted {
                metric: &metric.name,
                label: Some(("id", job.id.clone())),
            }),
        );
        if !facts.gpus.is_empty() {
            let of_gpus = [
                &gpus::BUSY,
                &gpus::HOLDER,
                &gpus::HOLDER_BUSY,
                &gpus::UNUSABLE,
            ];
            wanted.extend(of_gpus.map(|metric| Wanted::from(&*metric.name)));
            wanted.push(GPU_SLOWDOWN.into());
        }
        let read = Read {
            node: Some(facts.node.clone()),
            wanted,
            times: read,
            step,
        };
        let series = history.series(read).await?;

        let mut signals = Signals::new(history, &facts.node);
        signals.append(&series, step);
        Ok(Part {
            history,
            job,
            facts,
            times,
            step,
            signals,
            series,
        })
    }

    pub(super) fn victim(&self) -> Victim<'a> {
        Victim {
            id: &self.job.id,
            user: &self.job.user,
        }
    }

    /// Returns whether the node's history could show a saturation for at least a part of the job.
    pub(super) fn has_data(&self) -> bool {
        let around = self.times.start - STEP..self.times.end + 2 * STEP;
        let points = self.signals.ratios_in(CPU_BUSY, &around).count() as i64;
        points > 0 && points * self.step.max(MINUTE) * 10 >= length(&self.times)
    }

    /// Returns whether something that lasted for `times` can have slowed the job.
    pub(super) fn is_long(&self, times: &Times) -> bool {
        length(times) >= DURATION_MIN
            && length(times) as f64 >= SHARE_MIN * length(&self.times) as f64
    }

    pub(super) fn series<'s>(&'s self, metric: &'s str) -> impl Iterator<Item = &'s Series> {
        named(&self.series, metric)
    }

    /// Lists the series of a metric that are about one of the job's GPUs.
    pub(super) fn of_gpus<'s>(&'s self, metric: &'s str) -> impl Iterator<Item = &'s Series> {
        let is_own = |index: u32| self.facts.gpus.contains(&index);
        self.series(metric)
            .filter(move |one| one.label("gpu").parse().is_ok_and(is_own))
    }

    pub(super) fn mean(&self, metric: &str, times: &Times) -> Option<f64> {
        mean(self.series(metric).filter_map(|one| one.mean(times)))
    }

    pub(super) fn cpus(&self, times: &Times) -> Option<f64> {
        self.mean(&CPU.name, times)
    }

    pub(super) fn gpu_busy(&self, times: &Times) -> Option<f64> {
        mean(
            self.of_gpus(&gpus::BUSY.name)
                .filter_map(|one| one.mean(times)),
        )
    }

    /// Returns the CPUs that the job used outside `times`, if it ran for long enough then.
    pub(super) fn cpus_outside(&self, times: &Times) -> Option<f64> {
        self.outside(self.series(&CPU.name), times)
    }

    /// Returns the job's pace in `times` as a part of its pace otherwise, by its CPUs or its GPUs.
    pub(super) fn pace(&self, times: &Times) -> Option<f64> {
        let gpus = self.outside(self.of_gpus(&gpus::BUSY.name), times);
        let pairs = [
            self.cpus(times).zip(self.cpus_outside(times)),
            self.gpu_busy(times).zip(gpus),
        ];
        let working = pairs
            .into_iter()
            .flatten()
            .filter(|(_, usual)| *usual >= IDLE_CPUS);
        working
            .map(|(during, usual)| during / usual)
            .reduce(f64::min)
    }

    fn outside<'s>(&self, series: impl Iterator<Item = &'s Series>, times: &Times) -> Option<f64> {
        let excluded = times.start - self.step..=times.end + 2 * self.step;
        let points = series.flat_map(|one| one.within(&(self.times.start..self.times.end - STEP)));
        let others = points.filter(|point| !excluded.contains(&point.0));
        let values = Vec::from_iter(others.map(|point| point.1));
        let is_enough = values.len() as i64 * self.step >= DURATION_MIN;
        mean(values).filter(|_| is_enough)
    }

    /// Returns words such as `on n1 for 10 min`.
    pub(super) fn place(&self, times: &Times) -> String {
        format!(
            "on {} for {}",
            self.facts.node,
            words::duration(length(times))
        )
    }
}

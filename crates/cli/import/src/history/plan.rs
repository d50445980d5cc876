//! Decides which periods to copy, and estimates whether the node can keep them.

use super::REQUEST_BYTES;
use super::server::{Contents, Server, StoredSeries};
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_history::import::api::{
    ImportPeriod, ImportState, MeasureImport, PERIOD_SECONDS_MAX, SERIES_SAMPLES_MAX,
};
use peermon_terminal::Failure;

/// The lengths of the periods that are copied at a time, in seconds. All divide the six hours of the
/// longest page of samples.
const STEPS: [u32; 6] = [300, 900, 1800, 3600, 7200, PERIOD_SECONDS_MAX];
/// The compressed samples of one period, and the fraction of the node's size limit that they may
/// take. They become one page. Each period repeats all labels, so short ones are slow and large.
const STEP_BYTES_MAX: u64 = 32 << 20;
const STEP_SIZE_DIVISOR: u64 = 16;
/// The periods that are read for an estimate.
const PROBES: usize = 4;
/// Series are measured in runs of this many neighbours, which compress together as in a full page.
const RUN_SERIES: usize = 64;
/// Seconds beyond its retention for which a tier keeps data, which is one page of the next tier.
const OVERHANG: [u64; 3] = [6 * 3600, 8 * 86_400, 0];

/// What remains to be copied.
#[derive(Default)]
pub(super) struct Plan {
    /// Oldest first.
    pub(super) periods: Vec<ImportPeriod>,
    samples_per_second: f64,
    /// For samples, for what remains of them after their retention, and for 1-hour rollups.
    bytes_per_second: [f64; 3],
}

impl Plan {
    /// Divides what the node lacks of `period`, and measures a few of the parts.
    pub(super) fn new(
        server: &Server<'_>,
        client: &Client,
        period: ImportPeriod,
        state: &ImportState,
    ) -> Result<Plan, Failure> {
        let missing = without(period, &state.imported);
        let bytes_max = STEP_BYTES_MAX.min(state.size_max / STEP_SIZE_DIVISOR);
        let mut plan = Plan {
            periods: divide(&missing, choose_step(server, &missing, bytes_max)?),
            ..Plan::default()
        };

        let probes = spread(&plan.periods);
        let seconds = f64::from(probes.iter().map(|probe| probe.seconds()).sum::<u32>());
        for probe in probes {
            let (request, scale) = excerpt(&server.read(probe)?);
            let size = client.call(&request)?;
            plan.samples_per_second += size.samples as f64 * scale / seconds;
            for (rate, bytes) in plan.bytes_per_second.iter_mut().zip(size.bytes) {
                *rate += bytes as f64 * scale / seconds;
            }
        }
        Ok(plan)
    }

    /// Returns the length of all periods.
    pub(super) fn seconds(&self) -> u32 {
        self.periods.iter().map(|period| period.seconds()).sum()
    }

    /// Estimates the number of samples.
    pub(super) fn samples(&self) -> u64 {
        (self.samples_per_second * f64::from(self.seconds())).round() as u64
    }

    /// Estimates the space in all tiers that the node's retention keeps at the Unix second `now`.
    pub(super) fn bytes(&self, state: &ImportState, now: u32) -> u64 {
        let [raw, minute, hour] = [0, 1, 2].map(|tier: usize| {
            let start =
                u64::from(now).saturating_sub(state.retention[tier] + OVERHANG[tier]) as u32;
            let periods = self.periods.iter();
            let kept = periods.map(|period| period.to.saturating_sub(period.from.max(start)));
            // The samples of any age are stored until they have rollups.
            let seconds = (kept.sum::<u32>()).max(self.seconds().min(OVERHANG[tier] as u32));
            f64::from(seconds)
        });
        let tiers = [raw, (minute - raw).max(0.0), hour]
            .into_iter()
            .zip(self.bytes_per_second);
        tiers
            .map(|(seconds, rate)| seconds * rate)
            .sum::<f64>()
            .round() as u64
    }
}

/// Returns the longest of [`STEPS`] whose periods have at most `bytes_max` of samples, and no series with too many.
fn choose_step(
    server: &Server<'_>,
    missing: &[ImportPeriod],
    bytes_max: u64,
) -> Result<u32, Failure> {
    let (mut bytes, mut samples) = (0, 0);
    let parts = divide(missing, STEPS[0]);
    // The newest part shows what a site has added lately, such as native histograms.
    for probe in spread(&parts).into_iter().chain(parts.last().copied()) {
        let contents = server.read(probe)?;
        bytes = bytes.max(contents.sample_bytes() as u64);
        samples = samples.max(contents.longest_series());
    }
    let fits = |step: &u32| {
        let factor = step / STEPS[0];
        bytes * u64::from(factor) <= bytes_max && samples * factor as usize <= SERIES_SAMPLES_MAX
    };
    Ok(STEPS.into_iter().rfind(fits).unwrap_or(STEPS[0]))
}

/// Returns as many series as fit in one request, and by what to multiply their size.
fn excerpt(contents: &Contents) -> (MeasureImport, f64) {
    let stride = contents.request_bytes().div_ceil(REQUEST_BYTES).max(1);
    let runs = contents.series.chunks(RUN_SERIES).step_by(stride);
    let series = Vec::from_iter(runs.flatten().map(StoredSeries::to_request));
    let scale = contents.series.len() as f64 / series.len().max(1) as f64;
    let period = contents.period;
    (MeasureImport { period, series }, scale)
}

/// Returns the parts of `period` that are not among the ascending `others`.
fn without(period: ImportPeriod, others: &[ImportPeriod]) -> Vec<ImportPeriod> {
    let mut rest = Vec::new();
    let mut from = period.from;
    for other in others {
        let to = other.from.min(period.to);
        rest.push(ImportPeriod { from, to });
        from = from.max(other.to);
    }
    rest.push(ImportPeriod { from, ..period });
    rest.retain(|part| part.seconds() > 0);
    rest
}

/// Cuts periods at the multiples of `step`.
fn divide(periods: &[ImportPeriod], step: u32) -> Vec<ImportPeriod> {
    let mut parts = Vec::new();
    for period in periods {
        let mut from = period.from;
        while from < period.to {
            let to = (from - from % step).saturating_add(step).min(period.to);
            parts.push(ImportPeriod { from, to });
            from = to;
        }
    }
    parts
}

/// Chooses up to [`PROBES`] periods, each from the middle of an equal share of them.
fn spread(periods: &[ImportPeriod]) -> Vec<ImportPeriod> {
    let count = periods.len().min(PROBES);
    let middle = |share| periods[(2 * share + 1) * periods.len() / (2 * count)];
    (0..count).map(middle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_seconds_are_planned() {
        let period = |(from, to)| ImportPeriod { from, to };
        for (imported, expected) in [
            (vec![], vec![(5, 10), (10, 20), (20, 25)]),
            (
                vec![(0, 7), (12, 14)],
                vec![(7, 10), (10, 12), (14, 20), (20, 25)],
            ),
            (vec![(1, 2), (18, 30), (40, 50)], vec![(5, 10), (10, 18)]),
            (vec![(0, 30)], vec![]),
        ] {
            let imported = Vec::from_iter(imported.into_iter().map(period));
            let planned = divide(&without(period((5, 25)), &imported), 10);
            assert_eq!(planned, Vec::from_iter(expected.into_iter().map(period)));
        }
    }
}

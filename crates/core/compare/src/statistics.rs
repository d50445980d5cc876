//! Finds lasting outliers with medians, which a few faulty nodes cannot shift.
//!
//! Each value is compared only with values that were measured under the same conditions. A track's
//! deviation is the median of those comparisons. It is judged against the median absolute deviation
//! of all tracks, as in the modified z-score of Iglewicz and Hoaglin (1993).

use crate::period::STEPS;
use crate::{PEERS_MIN, is_rare};
use std::collections::BTreeMap;
use std::ops::Range;

/// Healthy processors of one model differ by a few percent.
const DEVIATION_MIN: f64 = 0.08;
/// The robust standard deviations by which an outlier must differ.
const SCORE_MIN: f64 = 4.0;
/// Converts a median absolute deviation to the standard deviation of a normal distribution.
const MAD_SCALE: f64 = 1.4826;
/// The steps that a track needs, which is a quarter of the period.
pub(crate) const POINTS_MIN: usize = STEPS / 4;
/// The share of its steps in which an outlier must have at least half its deviation.
const LASTING_SHARE: f64 = 0.8;
/// The halves find an outlier that began or ended during the period.
const WINDOWS: [Range<usize>; 3] = [0..STEPS, STEPS / 2..STEPS, 0..STEPS / 2];

/// What must be equal for two values to be comparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Condition {
    /// The step, if the values change with the phases of a program.
    pub(crate) step: Option<u8>,
    /// The class of the load or allocation.
    pub(crate) class: i32,
}

/// The measurements of one node or GPU.
pub(crate) type Track = Vec<Measurement>;

/// A finite value in one step. It is small, because a group can have 16,000 GPUs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) step: u8,
    pub(crate) value: f32,
    pub(crate) condition: Condition,
}

/// A measurement, and the median of all tracks under its conditions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) step: usize,
    pub(crate) value: f64,
    pub(crate) usual: f64,
}

/// A track that stays apart from most others.
#[derive(Debug)]
pub(crate) struct Deviant {
    /// Its median deviation, and the robust standard deviation among all tracks.
    pub(crate) deviation: f64,
    pub(crate) spread: f64,
    /// The points in which it stands out. There are at least four.
    pub(crate) points: Vec<Point>,
    /// The other tracks that could be compared.
    pub(crate) peers: usize,
    /// Whether few tracks come close to it.
    pub(crate) is_rare: bool,
}

impl Point {
    fn deviation(&self) -> f64 {
        (self.value - self.usual) / self.usual.abs()
    }
}

/// Returns the points of each track whose conditions enough tracks share, and whose usual value is
/// above `usual_min`.
pub(crate) fn align(tracks: Vec<Track>, usual_min: f64) -> Vec<Vec<Point>> {
    // Each track counts once, however long it stayed under a condition.
    let mut medians = BTreeMap::<Condition, Vec<f64>>::new();
    for track in &tracks {
        let mut values = BTreeMap::<_, Vec<f64>>::new();
        for measurement in track {
            let list = values.entry(measurement.condition).or_default();
            list.push(measurement.value.into());
        }
        for (condition, values) in values {
            medians.entry(condition).or_default().extend(median(values));
        }
    }
    let usual: BTreeMap<_, _> = medians
        .into_iter()
        .filter(|(_, values)| values.len() >= PEERS_MIN)
        .filter_map(|(condition, values)| Some((condition, median(values)?)))
        .filter(|(_, usual)| usual.abs() > usual_min)
        .collect();

    let point = |measurement: &Measurement| {
        Some(Point {
            step: measurement.step.into(),
            value: measurement.value.into(),
            usual: *usual.get(&measurement.condition)?,
        })
    };
    let points = |track: Track| {
        let mut points = Vec::with_capacity(track.len());
        points.extend(track.iter().filter_map(point));
        points
    };
    tracks.into_iter().map(points).collect()
}

/// Returns the tracks that stay above or below the others, by their index.
pub(crate) fn deviants(tracks: &[Vec<Point>]) -> BTreeMap<usize, Deviant> {
    let mut found = BTreeMap::new();
    for window in WINDOWS {
        let within = |track: &[Point]| -> Vec<Point> {
            let points = track.iter().filter(|point| window.contains(&point.step));
            points.copied().collect()
        };
        let deviations: Vec<(usize, f64)> = tracks
            .iter()
            .enumerate()
            .map(|(index, track)| (index, within(track)))
            .filter(|(_, points)| points.len() >= POINTS_MIN)
            .filter_map(|(index, points)| {
                Some((index, median(points.iter().map(Point::deviation))?))
            })
            .collect();
        let Some(population) = Population::new(deviations.iter().map(|entry| entry.1)) else {
            continue;
        };

        for (index, deviation) in deviations {
            if let Some(deviant) = population.judge(deviation, within(&tracks[index])) {
                found.entry(index).or_insert(deviant);
            }
        }
    }
    found
}

/// Returns the median, or `None` without values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(values[(values.len() - 1) / 2].midpoint(*upper))
}

/// The deviations of all tracks in one window.
struct Population {
    sorted: Vec<f64>,
    spread: f64,
}

impl Population {
    fn new(deviations: impl Iterator<Item = f64>) -> Option<Population> {
        let mut sorted: Vec<_> = deviations.collect();
        sorted.sort_by(f64::total_cmp);
        let spread = MAD_SCALE * median(sorted.iter().copied().map(f64::abs))?;
        (sorted.len() >= PEERS_MIN).then_some(Population { sorted, spread })
    }

    fn judge(&self, deviation: f64, mut points: Vec<Point>) -> Option<Deviant> {
        if deviation.abs() < DEVIATION_MIN.max(SCORE_MIN * self.spread) {
            return None;
        }
        let count = points.len();
        points.retain(|point| point.deviation() / deviation >= 0.5);
        if (points.len() as f64) < LASTING_SHARE * count as f64 {
            return None;
        }

        let total = self.sorted.len();
        let below_halfway = self
            .sorted
            .partition_point(|other| *other < deviation / 2.0);
        let alike = if deviation < 0.0 {
            below_halfway
        } else {
            total - below_halfway
        };
        Some(Deviant {
            deviation,
            spread: self.spread,
            points,
            peers: total - 1,
            is_rare: is_rare(alike, total),
        })
    }
}

//! Failure detection times.

use crate::figures::Figures;

/// The times at which peers detected one crash, in seconds after it.
#[derive(Clone, Debug, Default)]
pub struct Detection {
    /// The time of each peer's first suspicion. Peers that go straight to "down" have no entry.
    pub suspected: Vec<f64>,
    /// The time at which each peer marked the node as down.
    pub down: Vec<f64>,
}

/// Records the first and last detection times, averaged over the crashes, and the worst case.
pub fn put_detections(figures: &mut Figures, detections: &[Detection]) {
    let mut mean = |key: &str, select: &dyn Fn(&Detection) -> Option<f64>| {
        let times: Vec<f64> = detections.iter().filter_map(select).collect();
        if !times.is_empty() {
            figures.put(key, times.iter().sum::<f64>() / times.len() as f64);
        }
    };

    mean("suspect.first", &|d| {
        d.suspected.iter().copied().reduce(f64::min)
    });
    // Count only crashes that every peer suspected.
    mean("suspect.all", &|d| {
        d.suspected
            .iter()
            .copied()
            .reduce(f64::max)
            .filter(|_| d.suspected.len() >= d.down.len())
    });
    mean("down.first", &|d| d.down.iter().copied().reduce(f64::min));
    mean("down.all", &|d| d.down.iter().copied().reduce(f64::max));
    if let Some(worst) = detections
        .iter()
        .flat_map(|d| &d.down)
        .copied()
        .reduce(f64::max)
    {
        figures.put("down.worst", worst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detection_times_are_averaged_over_crashes() {
        let mut f = Figures::default();
        let detections = [
            Detection {
                suspected: vec![1.0, 1.5],
                down: vec![2.0, 3.0],
            },
            Detection {
                suspected: vec![2.0],
                down: vec![4.0, 7.0],
            },
            Detection::default(),
        ];
        put_detections(&mut f, &detections);
        let actual = [
            "suspect.first",
            "suspect.all",
            "down.first",
            "down.all",
            "down.worst",
        ]
        .map(|k| f.value(k));
        assert_eq!(actual, [1.5, 1.5, 3.0, 5.0, 7.0].map(Some));

        let mut empty = Figures::default();
        put_detections(&mut empty, &[]);
        assert_eq!(empty, Figures::default());
    }
}

//! Sizes and costs in the first, the middle and the last week of a run, and their comparison.

use peermon_differences::Difference;
use std::collections::BTreeMap;
use std::fmt;

/// A quantity has grown if it is this many times its first value. With a constant population,
/// chance changes it by less.
const GROWTH_MAX: f64 = 2.0;
/// A quantity is still growing if it rises by this factor in the second half of the run. One that
/// is proportional to age doubles.
const LATE_GROWTH_MAX: f64 = 1.25;
const WEEK_DAYS: u32 = 7;

/// The results of one run. Days count from 0.
pub(super) struct Measurements {
    weeks: u32,
    quantities: BTreeMap<&'static str, Quantity>,
    /// The first failure of each check and subject.
    failures: BTreeMap<(&'static str, &'static str), String>,
}

/// The values of each day of the three weeks. Its size is fixed, so it does not look like a leak.
#[derive(Default)]
struct Quantity([[Mean; WEEK_DAYS as usize]; 3]);

#[derive(Clone, Copy, Default)]
struct Mean {
    sum: usize,
    count: usize,
}

impl Measurements {
    pub(super) fn new(weeks: u32) -> Measurements {
        assert!(weeks >= 3, "a run needs a first, a middle and a last week");
        Measurements {
            weeks,
            quantities: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Returns the length of the run.
    pub(super) fn days(&self) -> u32 {
        self.weeks * WEEK_DAYS
    }

    /// Returns whether [`Self::record`] keeps the values of `day`.
    pub(super) fn is_measured(&self, day: u32) -> bool {
        self.position(day).is_some()
    }

    /// Records a size, or the cost of one operation. The values of a day are averaged.
    pub(super) fn record(&mut self, day: u32, quantity: &'static str, value: usize) {
        if let Some(week) = self.position(day) {
            let days = &mut self.quantities.entry(quantity).or_default().0[week];
            let mean = &mut days[(day % WEEK_DAYS) as usize];
            mean.sum += value;
            mean.count += 1;
        }
    }

    /// Records that `check` failed for `subject`, for example because an operation was refused.
    pub(super) fn fail(
        &mut self,
        day: u32,
        check: &'static str,
        subject: &'static str,
        detail: &str,
    ) {
        let failure = self.failures.entry((check, subject));
        failure.or_insert_with(|| format!("by day {day}: {detail}"));
    }

    /// Returns the failures, and a difference named after each quantity that has grown.
    pub(super) fn differences(&self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (name, quantity) in &self.quantities {
            let [first, middle, last] = quantity.lowest();
            if last > first * GROWTH_MAX {
                let trend = if last > middle * LATE_GROWTH_MAX {
                    "still-growing"
                } else {
                    "levels-off"
                };
                let detail = format!("{first:.0} at first, {middle:.0} halfway, {last:.0} at last");
                differences.push(Difference::new(name, [trend], detail));
            }
        }
        for ((check, subject), detail) in &self.failures {
            differences.push(Difference::new(check, [*subject], detail));
        }
        differences
    }

    fn position(&self, day: u32) -> Option<usize> {
        let measured = [0, self.weeks / 2, self.weeks - 1];
        measured.iter().position(|week| *week == day / WEEK_DAYS)
    }
}

impl Quantity {
    /// Returns the lowest daily value of each week. Unlike a mean, it shows what accumulates within
    /// the first week, and ignores the phase of work that is done every few days.
    fn lowest(&self) -> [f64; 3] {
        self.0.map(|days| {
            let measured = days.iter().filter(|mean| mean.count > 0);
            let means = measured.map(|mean| mean.sum as f64 / mean.count as f64);
            means
                .reduce(f64::min)
                .expect("every quantity is measured in each of the weeks")
        })
    }
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:36}  first week middle week   last week", "")?;
        for (name, quantity) in &self.quantities {
            let [first, middle, last] = quantity.lowest();
            writeln!(f, "{name:36}{first:12.0}{middle:12.0}{last:12.0}")?;
        }
        for ((check, subject), detail) in &self.failures {
            writeln!(f, "{check} ({subject}) {detail}")?;
        }
        Ok(())
    }
}

#[test]
fn growth_is_found_and_classified() {
    let mut measurements = Measurements::new(10);
    for day in 0..measurements.days() {
        let age = day as usize;
        measurements.record(day, "bounded", 10 + 10 * age.min(7));
        measurements.record(day, "constant", 100 + age % 8 * 30);
        measurements.record(day, "linear", 10 + age);
    }

    let differences = measurements.differences();
    let describe = |found: &Difference| format!("{} {:?}", found.check, found.circumstances);
    assert_eq!(
        Vec::from_iter(differences.iter().map(describe)),
        [r#"bounded {"levels-off"}"#, r#"linear {"still-growing"}"#]
    );
}

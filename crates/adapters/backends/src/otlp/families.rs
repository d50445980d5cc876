//! Assembles histograms and summaries from their series.
//!
//! The samples of one scrape have one time, and become one point. A sample whose point would lack its count, or the
//! bucket `+Inf`, stays a sample of its own series.

use super::{attributes, encode, ucum, with_time};
use peermon_api::archive::RawSeries;
use peermon_model::float::is_stale;
use peermon_model::{LabelSet, Timestamp, Unit};
use peermon_otlp::{
    Bytes, CUMULATIVE, Data, HistogramPoint, Metric, NO_RECORDED_VALUE, Quantile, SummaryPoint,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The name of a histogram or summary, and its labels without `le` and `quantile`.
type Family<'a> = (&'a str, LabelSet);

/// What a series is in its family.
#[derive(Clone, Copy)]
enum Role {
    Count,
    Sum,
    Bucket(f64),
    Quantile(f64),
}

/// The samples of a family at one time.
#[derive(Default)]
struct Parts {
    count: Option<f64>,
    sum: Option<f64>,
    /// Upper bounds and cumulative counts.
    buckets: Vec<(f64, f64)>,
    quantiles: Vec<(f64, f64)>,
}

/// Returns the histograms and summaries among the series of one resource, and what is in none of them.
pub(super) fn assemble<'a>(series: &[&'a RawSeries]) -> (Vec<Metric>, Vec<Cow<'a, RawSeries>>) {
    let roles = Vec::from_iter(series.iter().map(|one| role(one)));
    let mut families = BTreeMap::<&Family<'_>, BTreeMap<Timestamp, Parts>>::new();
    let mut units = BTreeMap::new();
    for (series, found) in series.iter().zip(&roles) {
        let Some((family, role)) = found else {
            continue;
        };
        let by_time = families.entry(family).or_default();
        for &(time, value) in &series.points {
            by_time.entry(time).or_default().add(*role, value);
        }
        if matches!(role, Role::Sum) {
            units.insert(family.0, series.unit);
        }
    }

    let mut metrics = BTreeMap::<_, Vec<_>>::new();
    let mut assembled = BTreeSet::new();
    for (family, by_time) in families {
        for (time, parts) in by_time {
            let is_histogram = !parts.buckets.is_empty();
            let point = match is_histogram {
                true => parts.histogram(&family.1).map(|one| with_time(&one, time)),
                false => parts.summary(&family.1).map(|one| with_time(&one, time)),
            };
            if let Some(point) = point {
                let points = metrics.entry((family.0, is_histogram)).or_default();
                points.push(point);
                assembled.insert((family, time));
            }
        }
    }

    let others = series.iter().zip(&roles).filter_map(|(series, found)| {
        let Some((family, _)) = found else {
            return Some(Cow::Borrowed(*series));
        };
        let mut rest = RawSeries::clone(series);
        rest.points
            .retain(|(time, _)| !assembled.contains(&(family, *time)));
        (!rest.points.is_empty()).then_some(Cow::Owned(rest))
    });
    let metrics = metrics.into_iter().map(|((name, is_histogram), points)| {
        let unit = units.get(name).copied().unwrap_or(Unit::None);
        metric(name, unit, is_histogram, points)
    });
    (metrics.collect(), others.collect())
}

fn role(series: &RawSeries) -> Option<(Family<'_>, Role)> {
    let name = series.key.metric.as_str();
    let mut labels = series.key.labels.clone();
    let mut take = |label: &str| {
        let number: f64 = labels.get(label)?.parse().ok()?;
        labels.remove(label);
        Some(number)
    };
    let (stem, role) = if let Some(stem) = name.strip_suffix("_bucket") {
        (stem, Role::Bucket(take("le")?))
    } else if let Some(quantile) = take("quantile") {
        (name, Role::Quantile(quantile))
    } else if let Some(stem) = name.strip_suffix("_count") {
        (stem, Role::Count)
    } else {
        (name.strip_suffix("_sum")?, Role::Sum)
    };
    Some(((stem, labels), role))
}

fn metric(name: &str, unit: Unit, is_histogram: bool, data_points: Vec<Bytes>) -> Metric {
    let mut metric = Metric {
        name: name.into(),
        unit: ucum(unit).into(),
        ..Metric::default()
    };
    let data = Data {
        data_points,
        ..Data::default()
    };
    match is_histogram {
        true => {
            metric.histogram = Some(Data {
                aggregation_temporality: CUMULATIVE,
                ..data
            });
        }
        false => metric.summary = Some(data),
    }
    metric
}

impl Parts {
    fn add(&mut self, role: Role, value: f64) {
        match role {
            Role::Count => self.count = Some(value),
            Role::Sum => self.sum = Some(value),
            Role::Bucket(bound) => self.buckets.push((bound, value)),
            Role::Quantile(quantile) => self.quantiles.push((quantile, value)),
        }
    }

    /// Returns `None` unless a point can hold exactly these samples.
    fn histogram(mut self, labels: &LabelSet) -> Option<HistogramPoint> {
        let (count, flags) = self.count_and_flags()?;
        self.buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (last, bounded) = self.buckets.split_last()?;
        if last.0 != f64::INFINITY || !self.quantiles.is_empty() {
            return None;
        }

        let mut below = 0;
        let mut bucket_counts = Vec::with_capacity(self.buckets.len());
        for &(_, value) in &self.buckets {
            let cumulative = whole(value).filter(|_| is_stale(value) == (flags != 0))?;
            bucket_counts.push(cumulative.checked_sub(below)?);
            below = cumulative;
        }
        (below == count).then(|| HistogramPoint {
            count,
            sum: self.sum,
            bucket_counts,
            explicit_bounds: bounded.iter().map(|(bound, _)| *bound).collect(),
            attributes: attributes(labels),
            flags,
        })
    }

    fn summary(self, labels: &LabelSet) -> Option<SummaryPoint> {
        let (count, flags) = self.count_and_flags()?;
        let sum = self.sum.filter(|_| !self.quantiles.is_empty())?;
        let quantiles = self.quantiles.into_iter();
        let quantiles = quantiles.map(|(quantile, value)| Quantile { quantile, value });
        Some(SummaryPoint {
            count,
            sum,
            quantile_values: quantiles.map(|one| encode(&one)).collect(),
            attributes: attributes(labels),
            flags,
        })
    }

    fn count_and_flags(&self) -> Option<(u64, u32)> {
        let count = self.count?;
        let flags = if is_stale(count) {
            NO_RECORDED_VALUE
        } else {
            0
        };
        Some((whole(count)?, flags))
    }
}

/// Converts a count. That of a series which ends is zero.
fn whole(value: f64) -> Option<u64> {
    (is_stale(value) || value as u64 as f64 == value).then_some(value as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey};
    use prost::Message;

    fn series(name: &str, label: Option<(&str, &str)>, values: &[f64]) -> RawSeries {
        let mut key = SeriesKey::new("web", name).with_label("path", "/");
        key.labels.extend(label);
        let times = (1..).map(Timestamp::from_millis);
        RawSeries {
            key,
            unit: Unit::None,
            kind: Kind::Counter,
            recorder: Default::default(),
            points: times.zip(values.iter().copied()).collect(),
        }
    }

    #[test]
    fn whole_scrape_is_one_point_and_other_samples_stay() -> Result<(), prost::DecodeError> {
        let all = [
            series("wait_bucket", Some(("le", "+Inf")), &[6.0, 7.0]),
            series("wait_bucket", Some(("le", "10")), &[3.0]),
            series("wait_bucket", Some(("le", "2.5")), &[1.0]),
            series("wait_count", None, &[6.0]),
            series("wait_sum", None, &[90.0]),
            series("gc", Some(("quantile", "0.5")), &[0.25]),
            series("gc_count", None, &[2.0]),
            series("gc_sum", None, &[1.0]),
            series("thread_count", None, &[4.0]),
        ];
        let (metrics, others) = assemble(&Vec::from_iter(&all));
        let others = others
            .iter()
            .map(|one| (one.key.metric.as_str(), one.points.len()));
        assert_eq!(
            Vec::from_iter(others),
            [("wait_bucket", 1), ("thread_count", 1)]
        );

        let only = |data: &Option<Data>| {
            data.iter()
                .flat_map(|one| one.data_points.concat())
                .collect::<Vec<u8>>()
        };
        assert_eq!([&metrics[0].name, &metrics[1].name], ["gc", "wait"]);
        let summary = SummaryPoint::decode(&*only(&metrics[0].summary))?;
        assert_eq!(
            (summary.count, summary.sum, summary.quantile_values.len()),
            (2, 1.0, 1)
        );
        let histogram = HistogramPoint::decode(&*only(&metrics[1].histogram))?;
        assert_eq!(histogram.explicit_bounds, [2.5, 10.0]);
        assert_eq!(histogram.bucket_counts, [1, 2, 3]);
        assert_eq!((histogram.count, histogram.sum), (6, Some(90.0)));
        assert_eq!(histogram.attributes.len(), 1);
        Ok(())
    }
}

//! Lossless compression of a few samples of many series.
//!
//! One sample alone does not compress. A *frame* has only the error of each value against a [`Forecast`], which
//! the frames of several minutes share. Most errors are zero or small, and they compress together as one column.

use crate::chunk::{decode_integers, encode_integers};
use serde::{Deserialize, Serialize};

/// The factors that make the values of kernels whole numbers, coarsest first: from memory pages to nanoseconds.
/// An index into them is a *form*.
const SCALES: [f64; 8] = [
    1.0 / 4096.0,
    1.0 / 1024.0,
    1.0 / 512.0,
    1.0,
    1e2,
    1e3,
    1e6,
    1e9,
];
/// The form of any other value, whose bits are taken as a number.
const BITS: u8 = SCALES.len() as u8;
/// A slope is the change in this many milliseconds. Rounding it then adds little to the error of a scrape.
const SLOPE_MILLIS: f64 = 16_384.0;

/// The expected course of a series: a straight line from a Unix millisecond, its *origin*.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Forecast {
    form: u8,
    /// Both are in the units of the form.
    base: i64,
    slope: i64,
}

/// The values of consecutive series.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Frame {
    /// By how much each value's form is finer than that of its forecast.
    refinements: Vec<u8>,
    errors: Vec<i64>,
}

/// Compressed columns of equal length.
#[derive(Serialize, Deserialize)]
struct Columns<'a>(#[serde(borrow)] Vec<&'a [u8]>);

/// The previous sample of a series, from which its forecast continues.
struct Course {
    time: i64,
    value: f64,
    change_per_milli: f64,
}

impl Forecast {
    /// Continues the earlier `samples` of a series. It expects a series that has never fallen to go on rising.
    pub fn new(samples: &[(i64, f64)], origin: i64) -> Forecast {
        let (Some(&(start, first)), Some(&(end, last))) = (samples.first(), samples.last()) else {
            return Forecast::default();
        };
        let changes = samples.chunk_by(|a, b| a.1.to_bits() == b.1.to_bits());
        let form = changes.fold(0, |form, same| exact(same[0].1, form).0);
        let is_rising = form != BITS && start < end && samples.is_sorted_by(|a, b| a.1 <= b.1);
        let course = Course {
            time: end,
            value: last,
            change_per_milli: match is_rising {
                true => (last - first) / end.abs_diff(start) as f64,
                false => 0.0,
            },
        };
        Forecast {
            form,
            base: course.expect(origin, form),
            slope: match is_rising {
                true => to_units(course.change_per_milli * SLOPE_MILLIS, form),
                false => 0,
            },
        }
    }

    /// Compresses forecasts.
    pub fn encode_all(forecasts: &[Forecast]) -> Vec<u8> {
        let column = |field: fn(&Forecast) -> i64| Vec::from_iter(forecasts.iter().map(field));
        encode_columns(&[
            &column(|one| one.form.into()),
            &column(|one| one.base),
            &column(|one| one.slope),
        ])
    }

    /// Reverses [`Forecast::encode_all`]. Returns `None` if the bytes are malformed.
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Forecast>> {
        let [forms, bases, slopes] = decode_columns(bytes)?;
        let rows = forms.into_iter().zip(bases).zip(slopes);
        rows.map(|((form, base), slope)| {
            let form = u8::try_from(form).ok().filter(|form| *form <= BITS)?;
            Some(Forecast { form, base, slope })
        })
        .collect()
    }

    fn course(self, origin: i64) -> Course {
        Course {
            time: origin,
            value: from_units(self.base, self.form),
            change_per_milli: match self.slope {
                0 => 0.0,
                slope => from_units(slope, self.form) / SLOPE_MILLIS,
            },
        }
    }
}

impl Frame {
    /// Appends the values of a series' samples.
    pub fn push(
        &mut self,
        forecast: Forecast,
        origin: i64,
        samples: impl IntoIterator<Item = (i64, f64)>,
    ) {
        let mut course = forecast.course(origin);
        for (time, value) in samples {
            let (form, units) = exact(value, forecast.form);
            self.refinements.push(form - forecast.form);
            self.errors
                .push(units.wrapping_sub(course.expect(time, form)));
            (course.time, course.value) = (time, value);
        }
    }

    /// Visits the samples of a series, which has these `times` and whose values begin at the index `start`.
    /// Returns `None` if the frame is malformed.
    pub fn read(
        &self,
        start: usize,
        forecast: Forecast,
        origin: i64,
        times: &[i64],
        mut visit: impl FnMut(i64, f64),
    ) -> Option<()> {
        let mut course = forecast.course(origin);
        for (index, &time) in (start..).zip(times) {
            let form = forecast.form.checked_add(*self.refinements.get(index)?)?;
            let units = course.expect(time, form).wrapping_add(self.errors[index]);
            (course.time, course.value) = (time, from_units(units, form));
            visit(time, course.value);
        }
        Some(())
    }

    /// Counts the values.
    pub fn len(&self) -> usize {
        self.errors.len()
    }

    /// Returns whether there is no value.
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }

    /// Returns the memory of the values, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(self.errors.as_slice()) + self.refinements.len()
    }

    /// Compresses the frame.
    pub fn encode(&self) -> Vec<u8> {
        let refinements = Vec::from_iter(self.refinements.iter().copied().map(i64::from));
        encode_columns(&[&refinements, &self.errors])
    }

    /// Reverses [`Frame::encode`]. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Frame> {
        let [refinements, errors] = decode_columns(bytes)?;
        let refinements = refinements.into_iter().map(|step| u8::try_from(step).ok());
        Some(Frame {
            refinements: refinements.collect::<Option<_>>()?,
            errors,
        })
    }
}

impl Course {
    /// Returns the expected value in the units of `form`. The writer and the reader must get the same result, so
    /// this uses only operations that IEEE 754 defines exactly, and never the bits of a computed NaN.
    #[inline]
    fn expect(&self, time: i64, form: u8) -> i64 {
        let change = match form < BITS {
            true => self.change_per_milli * time.wrapping_sub(self.time) as f64,
            false => return self.value.to_bits() as i64,
        };
        to_units(self.value + change, form)
    }
}

/// Returns the first form from `coarsest` on that keeps every bit of a value, and the value in its units.
#[inline]
fn exact(value: f64, coarsest: u8) -> (u8, i64) {
    let mut forms = (coarsest..BITS).map(|form| (form, to_units(value, form)));
    let found = forms.find(|(form, units)| from_units(*units, *form).to_bits() == value.to_bits());
    found.unwrap_or((BITS, value.to_bits() as i64))
}

/// Rounds to the units of a form before [`BITS`]. Unlike `f64::round`, this calls no function.
#[inline]
fn to_units(value: f64, form: u8) -> i64 {
    let scaled = value * SCALES[usize::from(form)];
    (scaled + 0.5_f64.next_down().copysign(scaled)) as i64
}

#[inline]
fn from_units(units: i64, form: u8) -> f64 {
    match SCALES.get(usize::from(form)) {
        Some(scale) => units as f64 / scale,
        None => f64::from_bits(units as u64),
    }
}

fn encode_columns(columns: &[&[i64]]) -> Vec<u8> {
    let encoded = Vec::from_iter(columns.iter().map(|column| encode_integers(column)));
    let columns = Columns(encoded.iter().map(Vec::as_slice).collect());
    postcard::to_vec(&columns).expect("columns are serialisable")
}

fn decode_columns<const N: usize>(bytes: &[u8]) -> Option<[Vec<i64>; N]> {
    let Columns(encoded) = postcard::from_bytes(bytes).ok()?;
    let decoded = encoded.into_iter().take(N).map(decode_integers);
    let columns: [Vec<i64>; N] = decoded.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    let is_table = columns.iter().all(|one| one.len() == columns[0].len());
    is_table.then_some(columns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::float::STALE;
    use proptest::prelude::*;

    fn samples() -> impl Strategy<Value = Vec<(i64, f64)>> {
        let value = prop_oneof![
            any::<u64>().prop_map(f64::from_bits),
            (any::<i32>(), 0..BITS).prop_map(|(units, form)| from_units(units.into(), form)),
            any::<i64>().prop_map(|units| units as f64),
            prop::sample::select(vec![0.0, -0.0, f64::NAN, f64::INFINITY, STALE]),
        ];
        let time = prop_oneof![0..100_000_i64, any::<i64>()];
        prop::collection::vec((time, value), 0..4)
    }

    proptest! {
        #[test]
        fn values_keep_their_bits_whatever_was_expected(
            origin in prop_oneof![0..100_000_i64, any::<i64>()],
            series in prop::collection::vec((samples(), samples()), 1..40),
        ) {
            let earlier = series.iter().map(|(earlier, _)| Forecast::new(earlier, origin));
            let forecasts = Vec::from_iter(earlier);
            let mut frame = Frame::default();
            for (forecast, (_, samples)) in forecasts.iter().zip(&series) {
                frame.push(*forecast, origin, samples.iter().copied());
            }

            let forecasts = Forecast::decode_all(&Forecast::encode_all(&forecasts)).expect("forecasts");
            let frame = Frame::decode(&frame.encode()).expect("a frame");
            let mut found = Vec::new();
            for (forecast, (_, samples)) in forecasts.into_iter().zip(&series) {
                let times = Vec::from_iter(samples.iter().map(|(time, _)| *time));
                let start = found.len();
                frame.read(start, forecast, origin, &times, |_, value| found.push(value.to_bits()));
            }
            let all = series.iter().flat_map(|(_, samples)| samples);
            prop_assert_eq!(found, Vec::from_iter(all.map(|(_, value)| value.to_bits())));
        }
    }

    #[test]
    fn constants_and_steady_counters_take_almost_no_space() {
        let mut frame = Frame::default();
        for series in 0..1000_i64 {
            let value =
                |second: i64| (series * 987_654_321 + series % 2 * second * 97) as f64 / 100.0;
            let earlier = Vec::from_iter((0..20).map(|poll| (poll * 15_000, value(poll * 15))));
            let forecast = Forecast::new(&earlier, 300_000);
            frame.push(forecast, 300_000, [(450_000, value(450))]);
        }
        let bytes = frame.encode().len();
        assert!(bytes < 200, "{bytes}");
    }
}

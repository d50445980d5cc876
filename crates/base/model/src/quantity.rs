//! Quantisation of vitals to one byte each.

/// The code for a missing value.
pub const ABSENT: u8 = 255;

/// A mapping between values in base units and codes from 0 to 254.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Quantiser {
    /// A ratio from 0 to 1 in steps of 0.5%.
    Ratio,
    /// A fraction of the named fact, in steps of 0.5%. For example, available memory is a fraction
    /// of `mem.total`.
    FractionOf(&'static str),
    /// A logarithmic scale from `floor` to `floor` * 2^31, with 8 steps per doubling (9% each).
    Log {
        /// Values below this are encoded as zero.
        floor: f64,
    },
    /// An integer that saturates at 254.
    Count,
}

/// Steps per unit of [`Quantiser::Ratio`].
const STEPS: f64 = 200.0;

impl Quantiser {
    /// Returns the code for `value`.
    ///
    /// `scale` is the value of the fact named by [`Quantiser::FractionOf`]. Returns [`ABSENT`] if a
    /// required scale is missing or `value` is not finite.
    pub fn encode(&self, value: f64, scale: Option<f64>) -> u8 {
        if !value.is_finite() {
            return ABSENT;
        }

        let code = match self {
            Quantiser::Ratio => (value * STEPS).round().min(STEPS),
            Quantiser::FractionOf(_) => match scale {
                Some(s) if s > 0.0 => (value / s * STEPS).round().min(STEPS),
                Some(_) => 0.0,
                None => return ABSENT,
            },
            Quantiser::Log { floor } if value < *floor => 0.0,
            Quantiser::Log { floor } => 1.0 + (8.0 * (value / floor).log2()).round(),
            Quantiser::Count => value.round(),
        };
        code.clamp(0.0, f64::from(ABSENT - 1)) as u8
    }

    /// Returns the value of `code` in base units, or `None` if it is [`ABSENT`] or a required scale
    /// is missing.
    pub fn decode(&self, code: u8, scale: Option<f64>) -> Option<f64> {
        if code == ABSENT {
            return None;
        }

        let c = f64::from(code);
        Some(match self {
            Quantiser::Ratio => c / STEPS,
            Quantiser::FractionOf(_) => c / STEPS * scale?,
            Quantiser::Log { .. } if code == 0 => 0.0,
            Quantiser::Log { floor } => floor * ((c - 1.0) / 8.0).exp2(),
            Quantiser::Count => c,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// (quantiser, scale, value, relative tolerance, absolute tolerance)
    const CASES: &[(Quantiser, Option<f64>, f64, f64, f64)] = &[
        (Quantiser::Ratio, None, 0.0, 0.0, 0.0),
        (Quantiser::Ratio, None, 0.123, 0.0, 0.0025),
        (Quantiser::Ratio, None, 1.0, 0.0, 0.0),
        (
            Quantiser::FractionOf("mem.total"),
            Some(64e9),
            13e9,
            0.0,
            64e9 / 400.0,
        ),
        (Quantiser::Log { floor: 1000.0 }, None, 999.0, 0.0, 999.0),
        (Quantiser::Log { floor: 1000.0 }, None, 125e6, 0.05, 0.0),
        (Quantiser::Log { floor: 1.0 / 64.0 }, None, 3.17, 0.05, 0.0),
        (Quantiser::Count, None, 17.0, 0.0, 0.0),
    ];

    #[test]
    fn round_trip_is_within_tolerance() {
        for (q, scale, v, rel, abs) in CASES {
            let decoded = q.decode(q.encode(*v, *scale), *scale).expect("present");
            assert!(
                (decoded - v).abs() <= abs + rel * v + 1e-9,
                "{q:?} {v} decoded as {decoded}"
            );
        }
    }

    #[test]
    fn out_of_range_values_saturate() {
        assert_eq!(Quantiser::Ratio.encode(7.0, None), 200);
        assert_eq!(Quantiser::Ratio.encode(-1.0, None), 0);
        assert_eq!(Quantiser::Ratio.encode(f64::NAN, None), ABSENT);
        assert_eq!(Quantiser::Count.encode(1e9, None), 254);
        assert_eq!(Quantiser::Log { floor: 1.0 }.encode(1e30, None), 254);
        assert_eq!(Quantiser::FractionOf("mem.total").encode(5.0, None), ABSENT);
        assert_eq!(
            Quantiser::FractionOf("swap.total").encode(0.0, Some(0.0)),
            0
        );
    }
}

//! The parameters of a request, in Prometheus's formats. As there, unknown ones are ignored.

use peermon_api::Error;
use peermon_model::Timestamp;
use peermon_promql::notation;
use std::time::Duration;

/// Far more than the selectors of one request. Each takes more memory than its encoded form.
const PARAMETERS_MAX: usize = 1024;
/// The times with which Prometheus's Go client leaves a range open. They are not valid RFC 3339.
const OPEN_ENDS: [&str; 2] = [
    "-292273086-05-16T16:47:06Z",
    "292277025-08-18T07:12:54.999999999Z",
];

/// Names and values, in order of precedence. Getters fail with [`Error::BadRequest`].
#[derive(Default)]
pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Adds one parameter.
    pub(super) fn add(&mut self, name: &str, value: &str) {
        self.0.push((name.into(), value.into()));
    }

    /// Adds the parameters of a query string or form.
    pub(super) fn add_encoded(&mut self, encoded: &[u8]) -> Result<(), Error> {
        if encoded.split(|byte| *byte == b'&').count() > PARAMETERS_MAX {
            let message = format!("too many parameters; give at most {PARAMETERS_MAX}");
            return Err(Error::BadRequest(message));
        }
        let pairs: Vec<(String, String)> = serde_urlencoded::from_bytes(encoded)
            .map_err(|error| Error::BadRequest(format!("invalid parameters: {error}")))?;
        self.0.extend(pairs);
        Ok(())
    }

    /// Returns every value of a repeatable parameter.
    pub(super) fn all(&self, name: &str) -> Vec<String> {
        let given = self.0.iter().filter(|(given, _)| given == name);
        given.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the first value, unless it is empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(given, _)| given == name)?;
        (!value.is_empty()).then_some(value)
    }

    /// Returns a time, rounded to the millisecond.
    pub(super) fn time(&self, name: &str) -> Result<Option<Timestamp>, Error> {
        if self
            .text(name)
            .is_some_and(|text| OPEN_ENDS.contains(&text))
        {
            return Ok(None);
        }
        let expected = "Unix seconds or a time such as 2030-01-31T12:00:00Z";
        self.parse(name, expected, parse_time)
    }

    /// Returns a positive duration, rounded to the millisecond.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, Error> {
        let expected = "seconds or a duration such as 1m30s, of at least 1ms";
        self.parse(name, expected, |text| {
            let millis = notation::duration(text).ok().filter(|millis| *millis > 0)?;
            Some(Duration::from_millis(millis.unsigned_abs()))
        })
    }

    /// Returns the most results that the client wants. It writes no limit as 0.
    pub(super) fn limit(&self) -> Result<Option<u32>, Error> {
        let expected = "a whole number, or 0 for no limit";
        let limit = self.parse("limit", expected, |text| text.parse::<u64>().ok())?;
        let limit = limit.filter(|limit| *limit > 0);
        Ok(limit.and_then(|limit| limit.try_into().ok()))
    }

    /// Returns what `parse` makes of the value. `expected` describes the values that it accepts.
    pub(super) fn parse<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        parse(text).map(Some).ok_or_else(|| {
            Error::BadRequest(format!(
                "invalid parameter `{name}`: expected {expected}, but got `{text:.80}`"
            ))
        })
    }
}

/// Returns the error for a required parameter that the request lacks.
pub(super) fn missing(name: &str) -> Error {
    Error::BadRequest(format!(
        "the parameter `{name}` is missing; add it to the URL or the form"
    ))
}

fn parse_time(text: &str) -> Option<Timestamp> {
    let millis = match text.parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => (seconds * 1000.0).round() as i64,
        _ => Timestamp::parse_rfc3339(text)?.as_millis(),
    };
    Some(Timestamp::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(value: &str) -> Parameters {
        let mut parameters = Parameters::default();
        parameters.add("limit", value);
        parameters
    }

    #[test]
    fn times_are_unix_seconds_or_rfc_3339() {
        for (text, millis) in [
            ("4", Some(Some(4000))),
            ("1.5e9", Some(Some(1_500_000_000_000))),
            ("1435781451.7809", Some(Some(1_435_781_451_781))),
            ("2015-07-01T20:10:51.781Z", Some(Some(1_435_781_451_781))),
            ("1970-01-01T01:00:01+01:00", Some(Some(1000))),
            ("", Some(None)),
            (OPEN_ENDS[0], Some(None)),
            ("NaN", None),
            ("inf", None),
            ("yesterday", None),
        ] {
            let time = one(text).time("limit").ok();
            assert_eq!(
                time,
                millis.map(|m| m.map(Timestamp::from_millis)),
                "{text}"
            );
        }
    }

    #[test]
    fn durations_are_positive() {
        for (text, millis) in [
            ("15", Some(15_000)),
            ("0.25", Some(250)),
            ("1m30s", Some(90_000)),
            ("500ms", Some(500)),
            ("0", None),
            ("-1", None),
            ("NaN", None),
            ("1e300", None),
        ] {
            let duration = one(text).duration("limit").ok().flatten();
            assert_eq!(duration, millis.map(Duration::from_millis), "{text}");
        }
    }

    #[test]
    fn zero_and_huge_limits_are_no_limit() {
        assert_eq!(one("7").limit(), Ok(Some(7)));
        assert_eq!(one("0").limit(), Ok(None));
        assert_eq!(one("9999999999").limit(), Ok(None));
        assert!(one("-1").limit().is_err());
    }
}

//! The result of a query in the JSON format of Prometheus's HTTP API.

use crate::codec::{Output, write_within};
use crate::history::QUERY_TIMEOUT;
use crate::query::{Evaluate, Evaluation, ResultType};
use crate::{Call, Error, Route};
use peermon_model::Timestamp;
use peermon_model::memory::Reservation;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use std::io::{self, Write};
use utoipa::ToSchema;

/// The times whose text is kept for the next series. A range query has no more steps.
const KEPT_TIMES_MAX: usize = 11_001;

/// Evaluates PromQL, and returns the result in the format of Prometheus's HTTP API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct EvaluateAsPrometheus(pub Evaluate);

impl Call for EvaluateAsPrometheus {
    type Response = PrometheusResult;
    const ROUTE: Route = Route::query("query/prometheus").timeout(QUERY_TIMEOUT);
}

/// An object with `status` and `data`, and with `warnings` and `infos` if there are any.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct PrometheusResult(pub Box<RawValue>);

/// Encodes a whole response, `{"status":"success","data":{...}}`, and charges it to `memory`.
///
/// # Errors
///
/// Returns [`Error::TooMany`] if there is not enough memory.
pub fn encode(evaluation: &Evaluation, memory: Option<&mut Reservation>) -> Result<Vec<u8>, Error> {
    write_within(memory, |output| {
        // Grafana reads the response as a stream, and needs `resultType` first.
        output.write_all(br#"{"status":"success","data":{"resultType":"#)?;
        serde_json::to_writer(&mut *output, &evaluation.result_type)?;
        output.write_all(br#","result":"#)?;
        write_result(output, evaluation)?;
        output.write_all(b"}")?;

        for (name, notes) in [
            ("warnings", &evaluation.warnings),
            ("infos", &evaluation.infos),
        ] {
            if !notes.is_empty() {
                write!(output, r#","{name}":"#)?;
                serde_json::to_writer(&mut *output, notes)?;
            }
        }
        output.write_all(b"}")
    })
}

/// The envelope of every successful response.
#[derive(Debug, Serialize)]
#[serde(tag = "status", rename = "success")]
pub struct Success<'a, T> {
    /// The result.
    pub data: T,
    /// Reasons why the result may be wrong.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    pub warnings: &'a [String],
    /// Other remarks.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    pub infos: &'a [String],
}

/// Serialises a sample value as a string, such as `"1"`, `"0.25"`, `"NaN"` or `"+Inf"`.
#[derive(Clone, Copy, Debug)]
pub struct Value(pub f64);

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Digits::default().format(self.0))
    }
}

/// Room for the text of a number.
#[derive(Default)]
struct Digits(itoa::Buffer, zmij::Buffer);

impl Digits {
    /// Returns the shortest text for a number, without decimals if it is whole.
    fn format(&mut self, value: f64) -> &str {
        let whole = value as i64;
        match value {
            _ if value.abs() < 1e16 && (whole as f64).to_bits() == value.to_bits() => {
                self.0.format(whole)
            }
            0.0 => "-0",
            f64::INFINITY => "+Inf",
            f64::NEG_INFINITY => "-Inf",
            _ => self.1.format(value),
        }
    }
}

fn write_result(output: &mut Output<'_>, evaluation: &Evaluation) -> io::Result<()> {
    let mut points = PointWriter::default();
    let mut all = evaluation
        .series
        .iter()
        .filter(|series| !series.points.is_empty());
    let (opening, closing) = match evaluation.result_type {
        ResultType::Scalar => {
            let point = all
                .next()
                .map_or((evaluation.time, f64::NAN), |series| series.points[0]);
            return points.write(output, &[point]);
        }
        ResultType::String => {
            write!(output, "[{},", seconds(evaluation.time))?;
            serde_json::to_writer(&mut *output, evaluation.text.as_deref().unwrap_or_default())?;
            return output.write_all(b"]");
        }
        ResultType::Vector => (r#","value":"#, "}"),
        ResultType::Matrix => (r#","values":["#, "]}"),
    };

    output.write_all(b"[")?;
    for (index, series) in all.enumerate() {
        if index > 0 {
            output.write_all(b",")?;
        }
        output.write_all(br#"{"metric":"#)?;
        serde_json::to_writer(&mut *output, &series.labels)?;
        output.write_all(opening.as_bytes())?;
        match evaluation.result_type {
            ResultType::Matrix => points.write(output, &series.points)?,
            _ => points.write(output, &series.points[..1])?,
        }
        output.write_all(closing.as_bytes())?;
    }
    output.write_all(b"]")
}

/// Writes points, which are most of the cost of a long query. A serialiser would format the same
/// times for each series, and search each number for characters to escape.
#[derive(Default)]
struct PointWriter {
    /// The times of the previous series, and the place in `text` of what precedes their values.
    times: Vec<(Timestamp, std::ops::Range<usize>)>,
    text: Vec<u8>,
}

impl PointWriter {
    /// What stands between a value and the next time.
    const SEPARATOR: &[u8] = br#""],["#;

    /// Writes at least one point, with commas between them.
    fn write(&mut self, output: &mut Output<'_>, points: &[(Timestamp, f64)]) -> io::Result<()> {
        let mut digits = Digits::default();
        let mut previous = (0.0_f64, "0");
        for (index, &(time, value)) in points.iter().enumerate() {
            let skipped = if index == 0 {
                Self::SEPARATOR.len() - 1
            } else {
                0
            };
            output.write_all(&self.before_value(index.min(KEPT_TIMES_MAX), time)[skipped..])?;
            if value.to_bits() != previous.0.to_bits() {
                previous = (value, digits.format(value));
            }
            output.write_all(previous.1.as_bytes())?;
        }
        output.write_all(br#""]"#)
    }

    /// Returns the text between the previous value and that of the point at `index`.
    fn before_value(&mut self, index: usize, time: Timestamp) -> &[u8] {
        if self
            .times
            .get(index)
            .is_none_or(|(known, _)| *known != time)
        {
            self.times.truncate(index);
            let start = self.times.last().map_or(0, |(_, place)| place.end);
            self.text.truncate(start);
            self.text.extend_from_slice(Self::SEPARATOR);
            self.text
                .extend_from_slice(Digits::default().format(seconds(time)).as_bytes());
            self.text.extend_from_slice(b",\"");
            self.times.push((time, start..self.text.len()));
        }
        &self.text[self.times[index].1.clone()]
    }
}

/// Returns Unix seconds with at most three decimals.
fn seconds(time: Timestamp) -> f64 {
    time.as_millis() as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::ResultSeries;
    use peermon_model::Unit;

    #[test]
    fn each_type_has_the_shape_of_prometheus() -> Result<(), Error> {
        let time = Timestamp::from_millis(4000);
        let series = ResultSeries {
            labels: [("job".into(), "a".into())].into(),
            unit: Unit::None,
            points: vec![(time, 2.0), (Timestamp::from_millis(5250), 0.5)],
            kind: None,
            bands: Vec::new(),
        };
        for (result_type, expected) in [
            (ResultType::Scalar, r#""scalar","result":[4,"2"]"#),
            (ResultType::String, r#""string","result":[4,"text"]"#),
            (
                ResultType::Vector,
                r#""vector","result":[{"metric":{"job":"a"},"value":[4,"2"]}]"#,
            ),
            (
                ResultType::Matrix,
                r#""matrix","result":[{"metric":{"job":"a"},"values":[[4,"2"],[5.25,"0.5"]]}]"#,
            ),
        ] {
            let evaluation = Evaluation {
                incomplete: Vec::new(),
                result_type,
                time,
                series: vec![series.clone()],
                text: Some("text".into()),
                warnings: vec!["late".into()],
                infos: Vec::new(),
                unanswered: Vec::new(),
                gap: None,
                from: None,
                step: None,
            };
            assert_eq!(
                String::from_utf8_lossy(&encode(&evaluation, None)?),
                format!(
                    r#"{{"status":"success","data":{{"resultType":{expected}}},"warnings":["late"]}}"#
                )
            );
        }
        Ok(())
    }

    #[test]
    fn series_may_have_other_times_than_the_previous_one() -> Result<(), Error> {
        let mut writer = PointWriter::default();
        for times in [
            vec![1, 2, 3],
            vec![1, 2],
            vec![1, 30, 31],
            Vec::from_iter(0..12_000),
            vec![0],
        ] {
            let points = Vec::from_iter(
                times
                    .iter()
                    .map(|time| (Timestamp::from_millis(time * 1000), (time / 2) as f64)),
            );
            let expected = Vec::from_iter(
                times
                    .iter()
                    .map(|time| format!(r#"[{time},"{}"]"#, time / 2)),
            );
            let text = write_within(None, |output| writer.write(output, &points))?;
            assert_eq!(String::from_utf8_lossy(&text), expected.join(","));
        }
        Ok(())
    }

    #[test]
    fn values_are_strings() -> serde_json::Result<()> {
        let values = [-f64::MIN_POSITIVE, 100.0, f64::NAN, f64::INFINITY];
        assert_eq!(
            serde_json::to_string(&values.map(Value))?,
            r#"["-2.2250738585072014e-308","100","NaN","+Inf"]"#
        );
        Ok(())
    }
}

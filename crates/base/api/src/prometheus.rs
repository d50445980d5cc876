//! The result of a query in the JSON format of Prometheus's HTTP API.

use crate::history::QUERY_TIMEOUT;
use crate::query::{Evaluate, Evaluation, ResultSeries, ResultType};
use crate::{Call, Route};
use peermon_model::{Labels, Timestamp};
use serde::{Deserialize, Serialize, Serializer, ser};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// The longest number is `-2.2250738585072014e-308`.
const NUMBER_BYTES_MAX: usize = 32;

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

/// Serialises an [`Evaluation`] as a whole response: `{"status":"success","data":{...}}`.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a>(pub &'a Evaluation);

impl Serialize for Response<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Response(evaluation) = self;
        let success = Success {
            data: Data::of(evaluation),
            warnings: &evaluation.warnings,
            infos: &evaluation.infos,
        };
        success.serialize(serializer)
    }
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
        match self.0 {
            f64::INFINITY => serializer.serialize_str("+Inf"),
            f64::NEG_INFINITY => serializer.serialize_str("-Inf"),
            value if value.is_nan() => serializer.serialize_str("NaN"),
            value => {
                // serde_json formats numbers several times faster than `Display` does.
                let mut buffer = [0; NUMBER_BYTES_MAX];
                let mut unused = &mut buffer[..];
                serde_json::to_writer(&mut unused, &value).map_err(ser::Error::custom)?;
                let length = NUMBER_BYTES_MAX - unused.len();
                let digits = &buffer[..length];
                let digits = digits.strip_suffix(b".0").unwrap_or(digits);
                serializer.serialize_str(str::from_utf8(digits).map_err(ser::Error::custom)?)
            }
        }
    }
}

/// Grafana reads the response as a stream, and needs `resultType` first.
#[derive(Serialize)]
#[serde(tag = "resultType", content = "result", rename_all = "lowercase")]
enum Data<'a> {
    Scalar((Time, Value)),
    String((Time, &'a str)),
    Vector(Vec<Instant<'a>>),
    Matrix(Vec<Range<'a>>),
}

impl Data<'_> {
    fn of(evaluation: &Evaluation) -> Data<'_> {
        let time = Time(evaluation.time);
        let mut series = evaluation.series.iter();
        match evaluation.result_type {
            ResultType::Scalar => {
                let point = series.next().and_then(first_point);
                Data::Scalar(point.unwrap_or((time, Value(f64::NAN))))
            }
            ResultType::String => {
                Data::String((time, evaluation.text.as_deref().unwrap_or_default()))
            }
            ResultType::Vector => Data::Vector(series.filter_map(Instant::of).collect()),
            ResultType::Matrix => Data::Matrix(series.map(Range::of).collect()),
        }
    }
}

#[derive(Serialize)]
struct Instant<'a> {
    metric: &'a Labels,
    value: (Time, Value),
}

impl Instant<'_> {
    fn of(series: &ResultSeries) -> Option<Instant<'_>> {
        Some(Instant {
            metric: &series.labels,
            value: first_point(series)?,
        })
    }
}

#[derive(Serialize)]
struct Range<'a> {
    metric: &'a Labels,
    #[serde(serialize_with = "serialize_points")]
    values: &'a [(Timestamp, f64)],
}

impl Range<'_> {
    fn of(series: &ResultSeries) -> Range<'_> {
        Range {
            metric: &series.labels,
            values: &series.points,
        }
    }
}

/// Unix seconds with at most three decimals, and none for a whole second.
struct Time(Timestamp);

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_millis() {
            millis if millis % 1000 == 0 => serializer.serialize_i64(millis / 1000),
            millis => serializer.serialize_f64(millis as f64 / 1000.0),
        }
    }
}

fn first_point(series: &ResultSeries) -> Option<(Time, Value)> {
    series.points.first().map(point)
}

fn point(&(time, value): &(Timestamp, f64)) -> (Time, Value) {
    (Time(time), Value(value))
}

fn serialize_points<S: Serializer>(
    points: &[(Timestamp, f64)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(points.iter().map(point))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Unit;

    #[test]
    fn each_type_has_the_shape_of_prometheus() -> serde_json::Result<()> {
        let time = Timestamp::from_millis(4000);
        let series = ResultSeries {
            labels: [("job".into(), "a".into())].into(),
            unit: Unit::None,
            points: vec![(time, 2.0), (Timestamp::from_millis(5250), 0.5)],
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
            };
            assert_eq!(
                serde_json::to_string(&Response(&evaluation))?,
                format!(
                    r#"{{"status":"success","data":{{"resultType":{expected}}},"warnings":["late"]}}"#
                )
            );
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

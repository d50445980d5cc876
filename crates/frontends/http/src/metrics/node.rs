//! Builds `/metrics`: the latest sample of every series on this node.

use super::text::{Format, Type, Writer, counter_family};
use peermon_api::Local;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE, NO_JOB, NODE_JOB, UP};
use peermon_model::{Kind, Point, SeriesId, SeriesKey};
use std::borrow::Cow;
use std::time::UNIX_EPOCH;

/// Returns the response, and reports any names that collide in `format`.
pub(crate) fn node(service: &dyn Local, format: Format) -> String {
    let points = service.latest();
    let help = |series| service.help(series).unwrap_or_default();
    let (text, collisions) = render(&points, format, help);
    super::report_collisions(service, &collisions);
    text
}

/// A sample under its escaped name.
struct Row<'a> {
    key: &'a SeriesKey,
    point: &'a Point,
}

/// Returns the text, and a description of each collision.
fn render(
    points: &[Point],
    format: Format,
    help: impl Fn(SeriesId) -> Cow<'static, str>,
) -> (String, Vec<String>) {
    // A scraper records this node's `up` itself. A second one would hide its first failure.
    let is_own_up = |point: &&Point| is_built_in(point) && point.series.key.metric == UP;
    let node = points.iter().find(is_own_up);
    let node = node.map_or("", |up| &up.series.key.target);
    let points = || points.iter().filter(|point| !is_own_up(point));

    let keys: Vec<_> = points().map(|point| &point.series.key).collect();
    let escaped = format.escaping.apply(&keys);
    drop(keys);
    let mut collisions: Vec<_> = escaped.collisions.iter().map(ToString::to_string).collect();

    let rows = escaped.keys.iter().zip(points());
    let mut rows: Vec<_> = rows.map(|(key, point)| Row { key, point }).collect();
    rows.sort_by(|a, b| a.order().cmp(&b.order()));
    // A name can already look like an escaped one, and a duplicate would fail the whole scrape.
    rows.dedup_by(|later, first| {
        let is_duplicate = later.key == first.key;
        if is_duplicate {
            let omitted = &later.point.series.key;
            let kept = &first.point.series.key;
            collisions.push(format!(
                "{omitted} is omitted because it is escaped like {kept}"
            ));
        }
        is_duplicate
    });

    let families = rows.chunk_by(|a, b| a.key.metric == b.key.metric);
    let families: Vec<_> = families.map(Family::new).collect();
    let mut writer = Writer::new(format);
    for family in &families {
        let kind = match format.is_openmetrics() {
            true => family.openmetrics_type(&families),
            false => Some(family.kind),
        };
        if let Some(kind) = kind {
            writer.family(family.name, kind, &help(family.owner.series.id));
        }
        for row in family.rows {
            writer.sample(family.name, row.labels(node), row.value());
        }
    }
    (writer.finish(), collisions)
}

impl Row<'_> {
    /// Sorts by name. Of two equal keys, the one that needed no escaping is first.
    fn order(&self) -> (&str, &SeriesKey, bool) {
        let is_escaped = !std::ptr::eq(self.key, &raw const self.point.series.key);
        (&self.key.metric, self.key, is_escaped)
    }

    /// Lists the labels, except the `instance` and `job` that a scraper of `node` adds itself.
    fn labels(&self, node: &str) -> impl Iterator<Item = (&str, &str)> {
        let is_local = self.key.target == node || is_built_in(self.point);
        let instance = (!is_local).then_some((INSTANCE, self.key.target.as_str()));
        let job = (!is_local && !self.key.labels.contains_key(JOB)).then_some((JOB, NODE_JOB));
        let own = self.key.labels.iter();
        let all = instance.into_iter().chain(job).chain(own);
        all.filter(|label| ![(INSTANCE, NO_INSTANCE), (JOB, NO_JOB)].contains(label))
    }

    fn value(&self) -> f64 {
        // Samples have no timestamps here, so an earlier reading would look like clock skew.
        if is_built_in(self.point) && self.point.series.key.metric == "node_time_seconds" {
            return UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        }
        self.point.value
    }
}

/// The samples that share a name.
struct Family<'a> {
    name: &'a str,
    rows: &'a [Row<'a>],
    /// The series that provides the help text: peermon's own, if there is one.
    owner: &'a Point,
    kind: Type,
}

impl<'a> Family<'a> {
    fn new(rows: &'a [Row<'a>]) -> Self {
        let points = || rows.iter().map(|row| row.point);
        let owner = points().find(|point| is_built_in(point));
        let owner = owner.unwrap_or(rows[0].point);

        let is_mixed = points().any(|point| point.series.kind != owner.series.kind);
        let kind = match owner.series.kind {
            _ if is_mixed && !is_built_in(owner) => Type::Untyped,
            Kind::Counter => Type::Counter,
            Kind::Gauge => Type::Gauge,
        };
        Family {
            name: &rows[0].key.metric,
            rows,
            owner,
            kind,
        }
    }

    /// Returns the type to declare in OpenMetrics, or `None` if the name is already declared.
    ///
    /// OpenMetrics declares the counter `x_total` as `x`, which may be another family's name. The
    /// counter then gives up its type, unless it is peermon's own.
    fn openmetrics_type(&self, families: &[Family<'_>]) -> Option<Type> {
        let find = |name: &str| {
            let index = families.binary_search_by(|family| family.name.cmp(name));
            index.ok().map(|index| &families[index])
        };
        let prevails = |counter: &Family<'_>, other: &Family<'_>| {
            counter.kind == Type::Counter && is_built_in(counter.owner) && !is_built_in(other.owner)
        };

        let counter = find(&format!("{}_total", self.name));
        if counter.is_some_and(|counter| prevails(counter, self)) {
            return None;
        }
        match counter_family(self.name).and_then(find) {
            Some(other) if self.kind == Type::Counter && !prevails(self, other) => {
                Some(Type::Untyped)
            }
            _ => Some(self.kind),
        }
    }
}

fn is_built_in(point: &Point) -> bool {
    point.series.is_built_in()
}

#[cfg(test)]
mod tests {
    use super::*;
    use Kind::{Counter, Gauge};
    use peermon_model::{Principal, Series, Timestamp, Unit};

    const HOST: &str = "(host)";
    const DAEMON: &str = "(daemon)";
    const SOURCE: &str = "source:app";
    const USER: &str = "ann";

    type Definition<'a> = (&'a str, Kind, &'a str, &'a [(&'a str, &'a str)], f64);

    /// Renders series on the node `n1`, and compares the lines. The help text names the producer.
    /// Returns the collisions.
    fn check(accept: &str, series: &[Definition<'_>], expected: &[&str]) -> Vec<String> {
        let up: Definition<'_> = (DAEMON, Gauge, UP, &[], 1.0);
        let mut points = Vec::new();
        for (id, &(producer, kind, name, labels, value)) in (0..).zip(series.iter().chain([&up])) {
            let mut key = SeriesKey::new("n1", name);
            for &(label, value) in labels {
                match label {
                    INSTANCE => key.target = value.into(),
                    _ => key = key.with_label(label, value),
                }
            }
            let producer = Principal::from(producer);
            let series = Series {
                id: SeriesId(id),
                key,
                unit: Unit::None,
                kind,
                has_own_time: false,
                producer: Some(producer),
            };
            points.push(Point {
                series: series.into(),
                time: Timestamp(0),
                value,
            });
        }

        let help = |id: SeriesId| match series[id.0 as usize].0 {
            HOST => "A\\b\n\"c\"".into(),
            SOURCE => " \r".into(),
            DAEMON => "Daemon".into(),
            _ => "User".into(),
        };
        let (text, collisions) = render(&points, Format::negotiate(accept), help);
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
        collisions
    }

    #[test]
    fn only_other_targets_and_sources_have_instance_and_job() {
        check(
            "",
            &[
                (SOURCE, Gauge, UP, &[(INSTANCE, "db"), (JOB, "sql")], 0.0),
                (SOURCE, Gauge, "x", &[(JOB, "app")], f64::NAN),
                (USER, Gauge, "x", &[(INSTANCE, "pdu")], f64::NEG_INFINITY),
                (USER, Gauge, "x", &[("l", "a\\b\n\"é\"")], 1e300),
            ],
            &[
                "# TYPE up gauge",
                r#"up{instance="db",job="sql"} 0"#,
                "# TYPE x gauge",
                r#"x{job="app"} NaN"#,
                r#"x{l="a\\b\n\"é\""} 1e300"#,
                r#"x{instance="pdu",job="node"} -Inf"#,
            ],
        );
    }

    #[test]
    fn other_producers_cannot_change_the_families_of_the_host() {
        let series: &[Definition<'_>] = &[
            (USER, Gauge, "h", &[], 1.0),
            (USER, Gauge, "h_total", &[], 2.0),
            (HOST, Counter, "h_total", &[("cpu", "0")], 3.0),
        ];
        let samples = ["h_total 2", r#"h_total{cpu="0"} 3"#];
        let text = [
            "# HELP h User",
            "# TYPE h gauge",
            "h 1",
            r#"# HELP h_total A\\b\n"c""#,
            "# TYPE h_total counter",
        ];
        check("", series, &[&text[..], &samples].concat());

        let openmetrics = ["h 1", r#"# HELP h A\\b\n\"c\""#, "# TYPE h counter"];
        let expected = [&openmetrics[..], &samples, &["# EOF"]].concat();
        check("application/openmetrics-text", series, &expected);
    }

    #[test]
    fn a_type_that_cannot_be_declared_loses_no_sample() {
        check(
            "application/openmetrics-text",
            &[
                (SOURCE, Counter, "_total", &[], 1.0),
                (SOURCE, Gauge, "a", &[], 2.0),
                (SOURCE, Counter, "a_total", &[], 3.0),
                (SOURCE, Counter, "b_total", &[(JOB, "x")], 4.0),
                (SOURCE, Gauge, "b_total", &[(JOB, "y")], 5.0),
                (SOURCE, Counter, "c_sum", &[], 6.0),
            ],
            &[
                "# TYPE _total unknown",
                "_total 1",
                "# TYPE a gauge",
                "a 2",
                "# TYPE a_total unknown",
                "a_total 3",
                "# TYPE b_total unknown",
                r#"b_total{job="x"} 4"#,
                r#"b_total{job="y"} 5"#,
                "# TYPE c_sum unknown",
                "c_sum 6",
                "# EOF",
            ],
        );
    }

    #[test]
    fn names_are_quoted_or_escaped_and_collisions_are_reported() {
        let series: &[Definition<'_>] = &[
            (SOURCE, Gauge, "a.b", &[("x.y", "1")], 1.0),
            (SOURCE, Gauge, "a_b", &[], 2.0),
        ];
        let quoted = [
            r#"# TYPE "a.b" gauge"#,
            r#"{"a.b","x.y"="1"} 1"#,
            "# TYPE a_b gauge",
            "a_b 2",
        ];
        assert!(check("text/plain;escaping=allow-utf-8", series, &quoted).is_empty());

        let escaped = [
            "# TYPE U__a_2e_b gauge",
            r#"U__a_2e_b{x_y="1"} 1"#,
            "# TYPE a_b gauge",
            "a_b 2",
        ];
        assert_eq!(check("", series, &escaped).len(), 1);

        let imitation: Definition<'_> = (SOURCE, Gauge, "U__a_2e_b", &[("x_y", "1")], 1.0);
        let collisions = check("", &[series, &[imitation]].concat(), &escaped);
        assert!(collisions[1].starts_with(r#"a.b{x.y="1"} is omitted"#));
    }
}

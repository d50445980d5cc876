//! Query string parsing. Every error names the offending parameter.

use axum::extract::Query;
use axum::http::Uri;
use peermon_api::{
    Aggregation, BestQuery, Error, LiveQuery, NodesQuery, RankBy, SeriesQuery, State,
};
use std::fmt::Display;

/// Parses the query of `/api/v1/nodes`.
pub(crate) fn nodes(uri: &Uri) -> Result<NodesQuery, Error> {
    let mut query = NodesQuery::default();
    for_each_parameter(uri, &["state", "all", "where", "order"], |name, value| {
        match name {
            "state" => query.state = Some(parse_state(value)?),
            "where" => query.conditions.push(value.to_string()),
            "order" => query.order.push(value.to_string()),
            _ => query.all = parse_bool(name, value)?,
        }
        Ok(())
    })?;
    Ok(query)
}

/// Parses the query of `/api/v1/best`.
pub(crate) fn best(uri: &Uri) -> Result<BestQuery, Error> {
    let mut query = BestQuery {
        n: 0,
        ..BestQuery::default()
    };
    for_each_parameter(uri, BEST_PARAMETERS, |name, value| {
        let text = || value.to_string();
        match name {
            "n" => query.n = parse_in_range(name, value, 1, BestQuery::N_MAX)?,
            "by" => query.by = parse_rank_by(value)?,
            "cpu_delta" => query.cpu_delta = parse_non_negative(name, value)?,
            "mem_delta" => query.mem_delta = parse_non_negative(name, value)?,
            "cpus" => query.cpus = Some(parse_count(name, value)?),
            "mem" => query.mem = Some(parse_non_negative(name, value)?),
            "gpus" => query.gpus = Some(parse_count(name, value)?),
            "gpu_mem" => query.gpu_mem = Some(parse_non_negative(name, value)?),
            "label" => query.label.push(text()),
            "zone" => query.zone = Some(text()),
            "where" => query.conditions.push(text()),
            "order" => query.order.push(text()),
            "select" => query.select = Some(text()),
            "include_nodes" => query.include_nodes = parse_bool(name, value)?,
            _ => query.explain = parse_bool(name, value)?,
        }
        Ok(())
    })?;
    query.apply_default_count();
    Ok(query)
}

/// Parses the query of `/api/v1/series`.
pub(crate) fn series(uri: &Uri) -> Result<SeriesQuery, Error> {
    let mut query = SeriesQuery::default();
    for_each_parameter(
        uri,
        &["node", "metric", "seconds", "points", "aggregate"],
        |name, value| {
            match name {
                "node" => query.node.push(value.to_string()),
                "metric" => query.metric.push(value.to_string()),
                "seconds" => query.seconds = parse_non_negative(name, value)?,
                "points" => {
                    query.points = Some(parse_in_range(name, value, 1, SeriesQuery::POINTS_MAX)?);
                }
                _ => {
                    let names = Aggregation::ALL.map(Aggregation::name).join(", ");
                    let aggregate = Aggregation::ALL.into_iter().find(|f| f.name() == value);
                    query.aggregate =
                        aggregate.ok_or_else(|| invalid(name, value, format!("one of {names}")))?;
                }
            }
            Ok(())
        },
    )?;
    Ok(query)
}

/// Parses the query of `/api/v1/live`.
pub(crate) fn live(uri: &Uri) -> Result<LiveQuery, Error> {
    let mut query = LiveQuery::default();
    for_each_parameter(uri, &["seconds", "where"], |name, value| {
        if name == "where" {
            query.conditions.push(value.to_string());
            return Ok(());
        }
        query.seconds = parse_non_negative(name, value)?;
        if LiveQuery::INTERVAL_RANGE.contains(&query.seconds) {
            return Ok(());
        }
        let (min, max) = (
            LiveQuery::INTERVAL_RANGE.start(),
            LiveQuery::INTERVAL_RANGE.end(),
        );
        Err(invalid(
            name,
            value,
            format!("a number from {min} to {max}"),
        ))
    })?;
    Ok(query)
}

/// The parameters of `/api/v1/best`.
const BEST_PARAMETERS: &[&str] = &[
    "n",
    "by",
    "cpu_delta",
    "mem_delta",
    "explain",
    "cpus",
    "mem",
    "gpus",
    "gpu_mem",
    "label",
    "zone",
    "where",
    "order",
    "select",
    "include_nodes",
];
/// Parameters that may be repeated. The daemon limits the number of repetitions.
const REPEATABLE: &[&str] = &["label", "where", "order", "node", "metric"];

/// Calls `visit` with each name and value, rejecting unknown and duplicate parameters.
fn for_each_parameter(
    uri: &Uri,
    known: &[&str],
    mut visit: impl FnMut(&str, &str) -> Result<(), Error>,
) -> Result<(), Error> {
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|e| {
        Error::BadRequest(format!(
            "invalid query string: {e}; expected name=value&name=value"
        ))
    })?;

    for (i, (name, value)) in pairs.iter().enumerate() {
        if !known.contains(&name.as_str()) {
            return Err(Error::BadRequest(format!(
                "unknown parameter {:?}; expected one of {}",
                truncate(name),
                known.join(", ")
            )));
        }
        if !REPEATABLE.contains(&name.as_str()) && pairs[..i].iter().any(|(n, _)| n == name) {
            return Err(Error::BadRequest(format!(
                "parameter {name} must not be repeated"
            )));
        }
        visit(name, value)?;
    }
    Ok(())
}

fn parse_state(value: &str) -> Result<State, Error> {
    let names = State::ALL.map(State::name).join(", ");
    State::ALL
        .into_iter()
        .find(|s| s.name() == value)
        .ok_or_else(|| invalid("state", value, format!("one of {names}")))
}

fn parse_rank_by(value: &str) -> Result<RankBy, Error> {
    match value {
        "cpu" => Ok(RankBy::Cpu),
        "mem" => Ok(RankBy::Mem),
        "both" => Ok(RankBy::Both),
        _ => Err(invalid("by", value, "one of cpu, mem, both")),
    }
}

fn parse_bool(name: &str, value: &str) -> Result<bool, Error> {
    match value {
        "" | "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(invalid(name, value, "true or false")),
    }
}

fn parse_in_range(name: &str, value: &str, min: usize, max: usize) -> Result<usize, Error> {
    match value.parse() {
        Ok(n) if n >= min && n <= max => Ok(n),
        _ => Err(invalid(
            name,
            value,
            format!("an integer from {min} to {max}"),
        )),
    }
}

fn parse_count(name: &str, value: &str) -> Result<u32, Error> {
    value
        .parse()
        .map_err(|_| invalid(name, value, "a non-negative integer"))
}

fn parse_non_negative(name: &str, value: &str) -> Result<f64, Error> {
    match value.parse::<f64>() {
        Ok(x) if x.is_finite() && x >= 0.0 => Ok(x),
        _ => Err(invalid(name, value, "a non-negative number")),
    }
}

fn invalid(name: &str, value: &str, expected: impl Display) -> Error {
    Error::BadRequest(format!(
        "invalid {name} {:?}: expected {expected}",
        truncate(value)
    ))
}

fn truncate(s: &str) -> String {
    s.chars().take(40).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(query: &str) -> Uri {
        format!("/x?{query}").parse().expect("valid URI")
    }

    #[test]
    fn valid_queries_are_parsed() {
        let parse_nodes = |q: &str| nodes(&uri(q)).expect(q);
        assert_eq!(parse_nodes(""), NodesQuery::default());
        assert_eq!(
            parse_nodes("all"),
            NodesQuery {
                all: true,
                ..NodesQuery::default()
            }
        );
        assert_eq!(
            parse_nodes("state=down&all=false"),
            NodesQuery {
                state: Some(State::Down),
                ..NodesQuery::default()
            }
        );
        let parsed = parse_nodes("where=me&where=age+%3C+5s&order=-load.1");
        assert_eq!(
            (parsed.conditions, parsed.order),
            (vec!["me".into(), "age < 5s".into()], vec!["-load.1".into()])
        );

        let q = best(&uri("n=3&by=cpu&cpu_delta=0.5&mem_delta=1e9&explain=1")).expect("a query");
        assert_eq!(
            q,
            BestQuery {
                n: 3,
                by: RankBy::Cpu,
                cpu_delta: 0.5,
                explain: true,
                ..BestQuery::default()
            }
        );
        let q = best(&uri("cpus=2&mem=4e9&gpus=1&gpu_mem=1e9&label=a&label=b%\
                           3Dc&zone=z&where=me&order=1&include_nodes"))
        .expect("a query");
        let expected = BestQuery {
            cpus: Some(2),
            mem: Some(4e9),
            gpus: Some(1),
            gpu_mem: Some(1e9),
            label: vec!["a".into(), "b=c".into()],
            zone: Some("z".into()),
            conditions: vec!["me".into()],
            order: vec!["1".into()],
            include_nodes: true,
            ..BestQuery::default()
        };
        assert_eq!(q, expected);

        let q = best(&uri("select=span%5Bn%3D4%5D")).expect("a query");
        assert_eq!(
            q,
            BestQuery {
                n: 0,
                select: Some("span[n=4]".into()),
                ..BestQuery::default()
            }
        );
        assert_eq!(best(&uri("")).expect("a query"), BestQuery::default());
    }

    #[test]
    fn errors_name_the_parameter() {
        for (query, expected) in [
            (
                "n=0",
                "invalid n \"0\": expected an integer from 1 to 100000",
            ),
            ("n=-1", "invalid n \"-1\""),
            ("n=1e3", "invalid n \"1e3\""),
            (
                "n=99999999999999999999999",
                "invalid n \"99999999999999999999999\"",
            ),
            (
                "by=luck",
                "invalid by \"luck\": expected one of cpu, mem, both",
            ),
            (
                "cpu_delta=NaN",
                "invalid cpu_delta \"NaN\": expected a non-negative number",
            ),
            ("cpu_delta=-0.1", "cpu_delta"),
            ("mem_delta=inf", "mem_delta"),
            (
                "explain=perhaps",
                "invalid explain \"perhaps\": expected true or false",
            ),
            (
                "m=1",
                "unknown parameter \"m\"; expected one of n, by, cpu_delta, mem_delta, explain, \
                 cpus",
            ),
            ("n=1&n=2", "parameter n must not be repeated"),
            (
                "cpus=-1",
                "invalid cpus \"-1\": expected a non-negative integer",
            ),
            ("gpus=99999999999", "gpus"),
            (
                "mem=8GiB",
                "invalid mem \"8GiB\": expected a non-negative number",
            ),
            ("%ff=1", "unknown parameter"),
            ("&&&=&", "unknown parameter \"\""),
        ] {
            let e = best(&uri(query)).expect_err(query);
            assert!(
                matches!(e, Error::BadRequest(_)) && e.to_string().contains(expected),
                "{query}: {e}"
            );
        }

        let e = live(&uri("seconds=0.1"))
            .expect_err("interval is too short")
            .to_string();
        assert_eq!(
            e,
            "invalid seconds \"0.1\": expected a number from 0.25 to 60"
        );
        let expected = LiveQuery {
            seconds: 2.0,
            conditions: vec!["me".into()],
        };
        assert_eq!(live(&uri("seconds=2&where=me")), Ok(expected));

        let e = nodes(&uri("state=Alive"))
            .expect_err("case matters")
            .to_string();
        assert_eq!(
            e,
            "invalid state \"Alive\": expected one of alive, suspect, stale, down, left"
        );
    }
}

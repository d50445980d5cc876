//! Finds out which version of Prometheus an import replaces.

use super::prometheus::{ConnectionArgs, Prometheus};
use peermon_api::{Connection, ConnectionExt};
use peermon_sources::PrometheusVersion;
use peermon_targets::GetScrapeSummary;
use peermon_terminal::Failure;
use serde::Deserialize;

/// Where Prometheus listens by default. An import runs on the machine that has its files.
const LOCAL_SERVER: &str = "http://localhost:9090";

/// The part of a `prometheus.yml` by which its server is recognised.
#[derive(Deserialize)]
struct Jobs {
    #[serde(default)]
    scrape_configs: Vec<Job>,
}

#[derive(PartialEq, Deserialize)]
struct Job {
    job_name: String,
}

/// Parses a version such as `2` or `2.53.3`.
pub(super) fn parse(text: &str) -> Result<PrometheusVersion, peermon_sources::UnknownVersion> {
    let major = text
        .split('.')
        .next()
        .and_then(|major| major.parse::<u8>().ok());
    major.unwrap_or_default().try_into()
}

/// Returns the version of the previous import, or else that of a local server which has a job of `file`.
pub(super) fn find(
    client: &dyn Connection,
    file: &str,
    notes: &mut Vec<String>,
) -> Result<Option<PrometheusVersion>, Failure> {
    let jobs = client.call(&GetScrapeSummary {})?.jobs;
    if let Some(version) = jobs.iter().find_map(|job| job.prometheus_version) {
        return Ok(version.try_into().ok());
    }
    let version = of_local_server(file);
    notes.push(match version.map(u8::from) {
        Some(major) => format!("series get the labels of Prometheus {major}, which runs at {LOCAL_SERVER}"),
        None => "series get the labels of Prometheus 3; to keep those of version 2, add --prometheus-version 2".into(),
    });
    Ok(version)
}

fn of_local_server(file: &str) -> Option<PrometheusVersion> {
    let server = Prometheus::new(LOCAL_SERVER, &ConnectionArgs::default()).ok()?;
    let get = |path, field: &str| {
        let data: serde_json::Value = server.get(path, &[]).ok()?;
        data[field].as_str().map(String::from)
    };
    let running: Jobs = peermon_yaml::from_str(&get("status/config", "yaml")?).ok()?;
    let written = peermon_yaml::from_str::<Jobs>(file).ok()?.scrape_configs;
    // The file may have been edited for the switch, or have all its jobs in other files.
    let is_same = running.scrape_configs == written
        || written
            .iter()
            .any(|job| running.scrape_configs.contains(job));
    parse(&get("status/buildinfo", "version").filter(|_| is_same)?).ok()
}

/// A variable that Prometheus may have had.
#[derive(Debug, thiserror::Error)]
#[error(
    "the environment variable {0} is not set; give it the value that it has for Prometheus, or write $$ for $"
)]
pub(super) struct UnsetVariable(String);

/// Replaces `$NAME`, `${NAME}` and `$$`, as Prometheus 3 does in an external label.
pub(super) fn expand(
    mut text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<String, UnsetVariable> {
    let mut expanded = String::new();
    while let Some((plain, rest)) = text.split_once('$') {
        let end = rest
            .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .unwrap_or(rest.len());
        let braced = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (name, after) = braced.unwrap_or(rest.split_at(end));
        expanded += plain;
        if name.is_empty() {
            expanded.push('$');
            text = after.strip_prefix('$').unwrap_or(after);
        } else {
            expanded += &variable(name).ok_or_else(|| UnsetVariable(name.into()))?;
            text = after;
        }
    }
    Ok(expanded + text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_and_must_be_set() {
        let expand = |text| expand(text, |name| (name == "A").then(|| "1".into())).ok();
        assert_eq!(expand("$A-${A}x$$A$").as_deref(), Some("1-1x$A$"));
        assert_eq!(expand("$Ax"), None);
    }
}

//! Reads the XML of gmond or gmetad.

pub(crate) mod gmetric;

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::env::Env;
use crate::polling::response::Meter;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_model::Unit;
use quick_xml::events::{BytesStart, Event};
use serde::Deserialize;
use std::collections::BTreeMap;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

pub(crate) const KIND: Kind = Kind {
    name: "ganglia",
    mode: Mode::Poll,
    credentials: |_| None,
    metrics: &["ganglia.*"],
    build,
};

/// About 3,000 hosts with the standard metrics.
const XML_BYTES_MAX: usize = 32 << 20;
/// The DTD defines at most ten for an element.
const ATTRIBUTES_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

struct Ganglia {
    host: String,
    port: u16,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let NoOptions {} = spec.options()?;
    let (host, port) = spec.host_and_port(Some(8649))?;
    Ok(Box::new(Ganglia { host, port }))
}

#[async_trait]
impl Source for Ganglia {
    fn host(&self) -> Option<&str> {
        Some(&self.host)
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let stream = TcpStream::connect((&*self.host, self.port))
            .await
            .map_err(|error| RunError::context("cannot connect", error))?;
        let mut bytes = Vec::new();
        let mut stream = stream.take(XML_BYTES_MAX as u64 + 1);
        let mut meter = Meter::new(env);
        let failed = |error| RunError::context("cannot read", error);
        while stream.read_buf(&mut bytes).await.map_err(failed)? > 0 {
            meter.hold(bytes.len())?;
        }
        if bytes.len() > XML_BYTES_MAX {
            let limit = XML_BYTES_MAX >> 20;
            return Err(RunError::Limit(format!(
                "the XML exceeds {limit} MiB; poll each cluster's gmond instead"
            )));
        }

        let env = env.clone();
        super::blocking(move || parse(&bytes, &env)).await
    }
}

/// The host whose metrics follow.
struct Host {
    name: String,
    is_up: bool,
}

pub(crate) fn parse(bytes: &[u8], env: &Env) -> Result<(), RunError> {
    let latin1 = match bytes.is_ascii() {
        true => String::from_utf8_lossy(bytes),
        false => bytes.iter().copied().map(char::from).collect(),
    };
    let mut reader = quick_xml::Reader::from_str(&latin1);
    let mut cluster = String::new();
    let mut host = None;

    loop {
        let event = reader.read_event();
        // The parser's error would quote the reply.
        let invalid = |_| {
            RunError::Input(format!(
                "invalid XML at byte {}; check the port, and that gmond's gzip_output is off",
                reader.error_position()
            ))
        };
        match event.map_err(invalid)? {
            Event::Start(element) | Event::Empty(element) => match element.name().0 {
                "CLUSTER" => cluster = Attributes::of(&element).text("NAME").into(),
                "HOST" => host = Some(read_host(&Attributes::of(&element), &cluster, env)),
                "METRIC" => {
                    if let Some(host) = host.as_ref().filter(|host| host.is_up) {
                        read_metric(&Attributes::of(&element), &host.name, env)?;
                    }
                }
                _ => {}
            },
            Event::End(element) if element.name().0 == "GANGLIA_XML" => return Ok(()),
            Event::Eof => {
                return Err(RunError::Input(
                    "no complete Ganglia XML; check the port, and gmond's acl and gzip_output or \
                     gmetad's trusted_hosts"
                        .into(),
                ));
            }
            _ => {}
        }
    }
}

fn read_host(attributes: &Attributes, cluster: &str, env: &Env) -> Host {
    let name = attributes.text("NAME");
    env.fact(Some(name), "cluster", cluster);
    env.fact(Some(name), "address", attributes.text("IP"));
    let age = attributes.seconds("TN");
    let period = attributes.seconds("TMAX");
    let is_up = period == 0.0 || age <= 4.0 * period;
    if !is_up {
        env.down(Some(name), &format!("no report to Ganglia for {age} s"));
    }
    Host {
        name: name.into(),
        is_up,
    }
}

fn read_metric(attributes: &Attributes, host: &str, env: &Env) -> Result<(), RunError> {
    let lifetime = attributes.seconds("DMAX");
    if lifetime > 0.0 && attributes.seconds("TN") > lifetime {
        return Ok(());
    }
    let metadata = Metadata::new(
        attributes.text("TYPE"),
        attributes.text("UNITS"),
        attributes.text("SLOPE") == "positive",
    );
    metadata.report(env, host, attributes.text("NAME"), attributes.text("VAL"))
}

struct Attributes(BTreeMap<String, String>);

impl Attributes {
    fn of(element: &BytesStart<'_>) -> Attributes {
        let attributes = element.attributes().take(ATTRIBUTES_MAX).flatten();
        let pairs = attributes.map(|attribute| {
            // gmond writes invalid references for some characters.
            let raw = &attribute.value;
            let value = quick_xml::escape::unescape(raw).unwrap_or_else(|_| raw.clone());
            (attribute.key.0.into(), value.into_owned())
        });
        Attributes(pairs.collect())
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn seconds(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or_default()
    }
}

/// How to interpret the values of a metric.
#[derive(Clone, Copy)]
struct Metadata {
    is_text: bool,
    is_counter: bool,
    unit: Unit,
    /// Converts a value to the base unit.
    factor: f64,
}

impl Metadata {
    fn new(kind: &str, units: &str, is_counter: bool) -> Metadata {
        let (unit, factor) = match units.trim().to_ascii_lowercase().as_str() {
            "%" | "percent" => (Unit::Ratio, 0.01),
            "b" | "bytes" => (Unit::Bytes, 1.0),
            // gmond counts memory in powers of two, and disk space in powers of ten.
            "kb" => (Unit::Bytes, 1024.0),
            "mb" => (Unit::Bytes, 1024.0 * 1024.0),
            "gb" => (Unit::Bytes, 1e9),
            "bytes/sec" | "bytes/s" => (Unit::BytesPerSecond, 1.0),
            "packets/sec" => (Unit::PerSecond, 1.0),
            "s" | "sec" | "seconds" => (Unit::Seconds, 1.0),
            "ms" => (Unit::Seconds, 1e-3),
            "mhz" => (Unit::Hertz, 1e6),
            "c" | "celsius" => (Unit::Celsius, 1.0),
            "w" | "watts" => (Unit::Watts, 1.0),
            _ => (Unit::None, 1.0),
        };
        Metadata {
            is_text: kind == "string",
            is_counter,
            unit,
            factor,
        }
    }

    /// Records a number as a sample, and text as a fact.
    fn report(self, env: &Env, host: &str, name: &str, value: &str) -> Result<(), RunError> {
        if self.is_text {
            env.fact(Some(host), name, value);
            return Ok(());
        }
        let Ok(value) = value.trim().parse::<f64>() else {
            env.warn(format!("{name:.60} of {host:.60} is not a number"));
            return Ok(());
        };
        let sample = match self.is_counter {
            true => Sample::counter,
            false => Sample::gauge,
        };
        let mut sample = sample(format!("ganglia.{name}"), self.unit, value * self.factor);
        sample.time = env.spec().is_listener().then(peermon_runtime::now);
        env.push(sample.target(host).help("Reported by Ganglia."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::polling::trial::testing::{lines, source};
    use serde_json::json;

    const XML: &[u8] = b"<?xml version=\"1.0\" encoding=\"ISO-8859-1\" standalone=\"yes\"?>
<!DOCTYPE GANGLIA_XML [
   <!ELEMENT GANGLIA_XML (GRID|CLUSTER|HOST)*>
]>
<GANGLIA_XML><GRID NAME=\"g\"><CLUSTER NAME=\"R&amp;D \xe9\">
<HOST NAME=\"a\" IP=\"10.0.0.1\" TN=\"2\" TMAX=\"20\">
<METRIC NAME=\"mem_free\" VAL=\"2\" TYPE=\"float\" UNITS=\"KB\"><EXTRA_DATA/></METRIC>
<METRIC NAME=\"cpu_idle\" VAL=\"50.0\" TYPE=\"float\" UNITS=\"%\"/>
<METRIC NAME=\"os_name\" VAL=\"&#00;x\" TYPE=\"string\"/>
<METRIC NAME=\"expired\" VAL=\"1\" TYPE=\"float\" TN=\"61\" DMAX=\"60\"/>
</HOST>
<HOST NAME=\"down\" TN=\"81\" TMAX=\"20\"><METRIC NAME=\"m\" VAL=\"1\" TYPE=\"float\"/></HOST>
</CLUSTER></GRID></GANGLIA_XML>";

    #[test]
    fn current_values_are_converted_to_base_units() {
        let (_, env) = source(json!({"kind": "ganglia", "target": "g"}));
        let test = env.report(parse(XML, &env));
        assert_eq!(test.error, None);
        assert_eq!(
            lines(&test),
            ["a ganglia.cpu_idle 0.5", "a ganglia.mem_free 2048"]
        );
        assert_eq!(test.facts["a"]["cluster"], "R&D é");
    }

    #[test]
    fn truncated_xml_is_an_error() {
        let (_, env) = source(json!({"kind": "ganglia", "target": "g"}));
        for length in 0..XML.len() {
            assert!(parse(&XML[..length], &env).is_err(), "{length}");
        }
    }
}

//! Reports as plain text, HTML and perfSONAR results.

use crate::Report;
use crate::flow::Flow;
use serde_json::{Value, json};

/// The style sheet of [`html`].
pub const STYLE: &str = include_str!("report.css");

/// Returns the report as plain text.
pub fn text(report: &Report) -> String {
    let [forward, reverse] = Flow::both(&report.measurements).map(|flow| flow.to_string());
    let mut text = format!("{:22} {forward:30} {reverse}\n", "");
    for row in &report.overview {
        text += &format!("{:22} {:30} {}\n", row.label, row.forward, row.reverse);
    }
    for finding in &report.findings {
        text += &format!(
            "\n{}: {}\n  Evidence: {}\n  Where: {}\n  Advice: {}\n",
            finding.severity.name(),
            finding.summary,
            finding.evidence.join(" "),
            report.location(finding),
            finding.advice
        );
    }
    text + &format!("\n{}\nTest ID: {}\n", report.summary, report.id)
}

/// Returns an HTML page that needs no scripts or other files.
pub fn html(report: &Report) -> String {
    let [forward, reverse] = Flow::both(&report.measurements).map(|flow| escape(&flow.to_string()));
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8>\
         <meta name=viewport content='width=device-width'><title>Path test: {forward}</title>\
         <style>{STYLE}</style><h1>{forward}</h1><p id=summary>{}</p>\n",
        escape(&report.summary)
    );

    for finding in &report.findings {
        page += &format!(
            "<section class={}><h3>{}</h3><p>{}<p><b>Where:</b> {}<br><b>Advice:</b> {}</section>",
            finding.severity.name(),
            escape(&finding.summary),
            escape(&finding.evidence.join(" ")),
            escape(&report.location(finding)),
            escape(&finding.advice)
        );
    }

    page += &format!("<table><tr><th>Measurement<th>{forward}<th>{reverse}\n");
    for row in &report.overview {
        page += &format!(
            "<tr><td>{}<td>{}<td>{}\n",
            escape(&row.label),
            escape(&row.forward),
            escape(&row.reverse)
        );
    }
    page + &format!(
        "</table><details><summary>All data of test {}</summary><pre>{}</pre></details></html>\n",
        escape(&report.id),
        escape(&format!("{:#}", json!(report)))
    )
}

/// Returns a pScheduler `throughput` and `latency` result for each measured direction.
pub fn perfsonar(report: &Report) -> Vec<Value> {
    let mut results = Vec::new();
    for flow in Flow::both(&report.measurements) {
        let spec = json!({"schema": 1, "source": flow.sender.name, "dest": flow.receiver.name});
        let mut add = |kind: &str, result: Value| {
            let test = json!({"type": kind, "spec": spec});
            results.push(json!({"test": test, "tool": {"name": "peermon"}, "result": result}));
        };

        if let Some(tcp) = &flow.leg.tcp {
            let mut stream = json!({
                "stream-id": 1,
                "start": 0,
                "end": tcp.seconds,
                "throughput-bits": tcp.bits_per_second,
                "throughput-bytes": tcp.bytes,
            });
            if let Some(info) = &tcp.tcp_info {
                stream["retransmits"] = info.retransmits.into();
            }
            let whole = json!({"streams": [stream], "summary": stream});
            add(
                "throughput",
                json!({"succeeded": true, "intervals": [whole], "summary": whole}),
            );
        }
        if let Some((one_way, probes)) = flow.one_way().zip(flow.all.latency.as_ref()) {
            let result = json!({
                "succeeded": true,
                "packets-sent": one_way.sent,
                "packets-received": one_way.sent.saturating_sub(one_way.lost),
                "packets-lost": one_way.lost,
                "packets-reordered": one_way.reordered,
                "max-clock-error": probes.clock_uncertainty_seconds * 1e3,
                "histogram-latency": one_way.histogram,
            });
            add("latency", result);
        }
    }
    results
}

/// Escapes the content of an element. Attributes never hold input.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

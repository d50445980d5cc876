//! An SVG bar chart of mean slowdown.

use super::{Experiment, Results};
use peermon_sim::jobs::Kind;
use std::fmt::Write;

/// Image width.
const WIDTH: f64 = 860.0;
const PLOT_X_RANGE: (f64, f64) = (70.0, 690.0);
const PANEL_HEIGHT: f64 = 300.0;
const BAR_HEIGHT_MAX: f64 = 200.0;
/// Colour-blind-safe colours, in the order of [`Kind::ALL`].
const COLOURS: [&str; 3] = ["#0072b2", "#d55e00", "#009e73"];
/// Ticks of the logarithmic slowdown axis.
const TICKS: [f64; 7] = [1.0, 1.1, 1.5, 2.0, 5.0, 10.0, 20.0];

/// Plots the first stream experiment by policy and job kind, with one panel per cluster size.
pub(super) fn svg(results: &[Results]) -> String {
    let stream = results
        .iter()
        .find(|result| matches!(result.experiment, Experiment::Stream(_)))
        .map(|result| result.experiment);
    let panels: Vec<&Results> = results
        .iter()
        .filter(|result| Some(result.experiment) == stream)
        .collect();
    let height = PANEL_HEIGHT * panels.len() as f64 + 20.0;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\">\n<title>Mean job slowdown by \
         policy</title>\n<rect width=\"{WIDTH}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    for (i, result) in panels.iter().enumerate() {
        panel(&mut out, result, PANEL_HEIGHT * i as f64);
    }
    out + "</svg>\n"
}

fn panel(out: &mut String, results: &Results, top: f64) {
    let slowdowns = || {
        results
            .policies
            .iter()
            .flat_map(|p| Kind::ALL.map(|k| p.1.mean(Some(k))))
            .filter(|v| v.is_finite())
    };
    let max = slowdowns().fold(1.2, f64::max) * 1.05;
    let (bottom, (left, right)) = (top + 40.0 + BAR_HEIGHT_MAX, PLOT_X_RANGE);
    let bar_height = |v: f64| BAR_HEIGHT_MAX * (v.max(1.0).ln() / max.ln()).clamp(0.0, 1.0);
    let mut put = |element: std::fmt::Arguments<'_>| {
        writeln!(out, "{element}").expect("writing to a String cannot fail");
    };

    let load = if let Experiment::Stream(offered) = results.experiment {
        100.0 * offered
    } else {
        0.0
    };
    put(format_args!(
        "<text x=\"{left}\" y=\"{:.0}\" fill=\"#222\">Mean job slowdown by policy, {} nodes, \
         {load:.0} % load</text>",
        top + 22.0,
        results.nodes
    ));

    for tick in TICKS.into_iter().filter(|m| *m <= max) {
        let y = bottom - bar_height(tick);
        put(format_args!(
            "<line x1=\"{left}\" y1=\"{y:.1}\" x2=\"{right}\" y2=\"{y:.1}\" stroke=\"#ddd\"/>"
        ));
        put(format_args!(
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\" fill=\"#222\">{tick}</text>",
            left - 8.0,
            y + 4.0
        ));
    }

    let step = (right - left) / results.policies.len().max(1) as f64;
    for (i, (name, outcome)) in results.policies.iter().enumerate() {
        let x = left + step * (i as f64 + 0.1);
        for (j, (kind, colour)) in Kind::ALL.into_iter().zip(COLOURS).enumerate() {
            let v = outcome.mean(Some(kind));
            if v.is_finite() {
                // Keep a slowdown of 1 visible as a thin line.
                let width = step * 0.8 / 3.0;
                let height = bar_height(v).max(1.0);
                let x = x + width * j as f64;
                let y = bottom - height;
                put(format_args!(
                    "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" \
                     fill=\"{colour}\"/>"
                ));
            }
        }
        for (line, word) in name.split(", ").enumerate() {
            let x = x + step * 0.4;
            let y = bottom + 16.0 + 14.0 * line as f64;
            put(format_args!(
                "<text x=\"{x:.1}\" y=\"{y:.1}\" font-size=\"11\" text-anchor=\"middle\" \
                 fill=\"#222\">{word}</text>"
            ));
        }
    }

    for (j, (kind, colour)) in Kind::ALL.into_iter().zip(COLOURS).enumerate() {
        let y = top + 60.0 + 22.0 * j as f64;
        put(format_args!(
            "<rect x=\"{:.1}\" y=\"{:.1}\" width=\"12\" height=\"12\" fill=\"{colour}\"/>",
            right + 20.0,
            y - 11.0
        ));
        put(format_args!(
            "<text x=\"{:.1}\" y=\"{y:.1}\" fill=\"#222\">{}</text>",
            right + 38.0,
            kind.name()
        ));
    }
}

//! SVG plots of the results.

use super::cases::{LOSSES, PROTOCOLS, Protocol};
use super::figures::Figures;
use super::report::thousands;
use crate::plot::{Axis, COLOURS, Dot, Line, Plot};

/// Returns the file name and content of each plot.
pub(crate) fn all(figures: &Figures) -> [(&'static str, String); 2] {
    [
        ("gossip-age-bytes.svg", age_bytes(figures)),
        ("gossip-age-loss.svg", age_loss(figures)),
    ]
}

/// Plots mean and p99 age against traffic, with one line per protocol and one point per size.
fn age_bytes(figures: &Figures) -> String {
    let lines = PROTOCOLS.iter().zip(COLOURS).map(|(p, colour)| {
        let dots = figures.sizes().into_iter().filter_map(|n| {
            let get = |quantity| figures.get(n, p.key, "loss-0", quantity);
            Some(Dot {
                x: get("sent")? / 1e3,
                y: get("age_mean")?,
                bar_top: get("age_p99")?,
                text: thousands(n),
            })
        });
        Line {
            name: p.name.into(),
            colour,
            dots: dots.collect(),
        }
    });

    let plot = Plot {
        title: "Data age against traffic without loss, by cluster size",
        x: Axis {
            name: "sent per node, kB/s",
            log: true,
        },
        y: Axis {
            name: "age, s: mean (dot) to p99 (bar)",
            log: true,
        },
        lines: lines.collect(),
    };
    plot.svg()
}

/// Plots p99 age against loss for the largest size that has results for all protocols.
fn age_loss(figures: &Figures) -> String {
    let has_results =
        |n: usize, p: &Protocol| figures.get(n, p.key, "loss-20", "age_p99").is_some();
    let size = figures
        .sizes()
        .into_iter()
        .rfind(|n| PROTOCOLS.iter().all(|p| has_results(*n, p)));
    let size = size
        .or_else(|| figures.sizes().last().copied())
        .unwrap_or(0);
    let lines = PROTOCOLS.iter().zip(COLOURS).map(|(p, colour)| {
        let dots = LOSSES.iter().filter_map(|(condition, loss)| {
            let age = figures.get(size, p.key, condition, "age_p99")?;
            Some(Dot {
                x: 100.0 * loss,
                y: age,
                bar_top: age,
                text: String::new(),
            })
        });
        Line {
            name: p.name.into(),
            colour,
            dots: dots.collect(),
        }
    });

    let title = format!(
        "99th percentile age against packet loss, {} nodes",
        thousands(size)
    );
    let plot = Plot {
        title: &title,
        x: Axis {
            name: "datagrams lost, %",
            log: false,
        },
        y: Axis {
            name: "age, p99, s",
            log: true,
        },
        lines: lines.collect(),
    };
    plot.svg()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_results_give_valid_svg() {
        for (name, plot) in all(&Figures::default()) {
            assert!(
                plot.starts_with("<svg") && !plot.contains("NaN") && !plot.contains("inf"),
                "{name}: {plot}"
            );
        }
    }
}

//! An SVG plot of the results.

use super::cases::PROTOCOLS;
use super::figures::Figures;
use super::report::thousands;
use crate::plot::{Axis, COLOURS, Dot, Line, Plot};

/// Plots mean and p99 age against traffic, with one line per protocol and one point per size.
pub(crate) fn age_bytes(figures: &Figures) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_results_give_valid_svg() {
        let plot = age_bytes(&Figures::default());
        assert!(
            plot.starts_with("<svg") && !plot.contains("NaN") && !plot.contains("inf"),
            "{plot}"
        );
    }
}

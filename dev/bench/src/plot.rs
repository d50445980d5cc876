//! SVG line plots. They are simple enough not to need a plotting library.

use std::fmt::Write;

/// Image width and height.
const SIZE: (f64, f64) = (760.0, 440.0);
/// Left, top, right and bottom edges.
const PLOT_AREA: (f64, f64, f64, f64) = (70.0, 40.0, 570.0, 380.0);
/// Colour-blind-safe colours.
pub(crate) const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#e69f00", "#009e73"];

pub(crate) struct Dot {
    pub(crate) x: f64,
    pub(crate) y: f64,
    /// The upper end of the error bar.
    pub(crate) bar_top: f64,
    pub(crate) text: String,
}

pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) colour: &'static str,
    pub(crate) dots: Vec<Dot>,
}

#[derive(Clone, Copy)]
pub(crate) struct Axis<'a> {
    pub(crate) name: &'a str,
    pub(crate) log: bool,
}

impl Axis<'_> {
    /// Returns the minimum, maximum and ticks of an axis that covers `values`.
    fn scale(self, values: &[f64]) -> (f64, f64, Vec<f64>) {
        let finite = || values.iter().copied().filter(|v| v.is_finite());
        let max = finite().fold(f64::MIN_POSITIVE, f64::max);
        if !self.log {
            let step = (max / 4.0).max(1.0);
            return (
                0.0,
                max.max(1.0),
                (0..=4).map(|i| f64::from(i) * step).collect(),
            );
        }

        let min = finite().filter(|v| *v > 0.0).fold(max, f64::min);
        let ticks =
            (-6..=9).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10f64.powi(power)));
        let ticks: Vec<f64> = ticks.collect();
        let low = ticks.iter().copied().rfind(|m| *m <= min).unwrap_or(min);
        let high = ticks
            .iter()
            .copied()
            .find(|m| *m >= max && *m > low)
            .unwrap_or(max);
        (
            low,
            high,
            ticks
                .into_iter()
                .filter(|m| *m >= low && *m <= high)
                .collect(),
        )
    }

    /// Returns the position of `v` along the axis, from 0 to 1.
    fn position(self, v: f64, low: f64, high: f64) -> f64 {
        let position = if self.log {
            (v / low).ln() / (high / low).ln()
        } else {
            (v - low) / (high - low)
        };
        position.clamp(0.0, 1.0)
    }
}

pub(crate) struct Plot<'a> {
    pub(crate) title: &'a str,
    pub(crate) x: Axis<'a>,
    pub(crate) y: Axis<'a>,
    pub(crate) lines: Vec<Line>,
}

impl Plot<'_> {
    pub(crate) fn svg(&self) -> String {
        let dots = || self.lines.iter().flat_map(|l| &l.dots);
        let xs: Vec<f64> = dots().map(|d| d.x).collect();
        let ys: Vec<f64> = dots().flat_map(|d| [d.y, d.bar_top]).collect();
        let (x_low, x_high, x_ticks) = self.x.scale(&xs);
        let (y_low, y_high, y_ticks) = self.y.scale(&ys);
        let (left, top, right, bottom) = PLOT_AREA;
        let x = |v| left + (right - left) * self.x.position(v, x_low, x_high);
        let y = |v| bottom - (bottom - top) * self.y.position(v, y_low, y_high);

        let mut out = Svg::new(self.title);
        for tick in x_ticks {
            out.line((x(tick), top), (x(tick), bottom), "#ddd");
            out.text((x(tick), bottom + 18.0), "middle", &tick_label(tick));
        }
        for tick in y_ticks {
            out.line((left, y(tick)), (right, y(tick)), "#ddd");
            out.text((left - 8.0, y(tick) + 4.0), "end", &tick_label(tick));
        }
        out.text(((left + right) / 2.0, bottom + 42.0), "middle", self.x.name);
        out.text((left, top - 8.0), "start", self.y.name);

        for (i, line) in self
            .lines
            .iter()
            .enumerate()
            .filter(|(_, l)| !l.dots.is_empty())
        {
            let points: Vec<(f64, f64)> = line.dots.iter().map(|d| (x(d.x), y(d.y))).collect();
            out.path(&points, line.colour);
            for (dot, point) in line.dots.iter().zip(points) {
                out.line(point, (point.0, y(dot.bar_top)), line.colour);
                out.dot(point, line.colour);
                out.text((point.0 + 7.0, point.1 + 4.0), "start", &dot.text);
            }
            let legend = top + 14.0 + 22.0 * i as f64;
            out.dot((right + 20.0, legend - 4.0), line.colour);
            out.text((right + 30.0, legend), "start", &line.name);
        }
        out.finish()
    }
}

fn tick_label(v: f64) -> String {
    format!("{}", (v * 1e6).round() / 1e6)
}

/// An SVG builder. Text is not escaped, so it must be trusted.
struct Svg(String);

impl Svg {
    fn new(title: &str) -> Self {
        let (width, height) = SIZE;
        let mut svg = Svg(format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
             font-family=\"sans-serif\" font-size=\"13\">\n<title>{title}</title>\n<rect \
             width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
        ));
        svg.text((PLOT_AREA.0, 18.0), "start", title);
        svg
    }

    fn put(&mut self, element: std::fmt::Arguments<'_>) {
        self.0
            .write_fmt(element)
            .expect("writing to a String cannot fail");
        self.0.push('\n');
    }

    fn line(&mut self, a: (f64, f64), b: (f64, f64), colour: &str) {
        let ((x1, y1), (x2, y2)) = (a, b);
        self.put(format_args!(
            "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" \
             stroke=\"{colour}\"/>"
        ));
    }

    fn path(&mut self, points: &[(f64, f64)], colour: &str) {
        let points: Vec<String> = points
            .iter()
            .map(|(x, y)| format!("{x:.1},{y:.1}"))
            .collect();
        self.put(format_args!(
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\"/>",
            points.join(" ")
        ));
    }

    fn dot(&mut self, (x, y): (f64, f64), colour: &str) {
        self.put(format_args!(
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" fill=\"{colour}\"/>"
        ));
    }

    fn text(&mut self, (x, y): (f64, f64), anchor: &str, text: &str) {
        if !text.is_empty() {
            self.put(format_args!(
                "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" \
                 fill=\"#222\">{text}</text>"
            ));
        }
    }

    fn finish(mut self) -> String {
        self.0.push_str("</svg>\n");
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_bounds_are_round_numbers() {
        let log = Axis {
            name: "",
            log: true,
        };
        assert_eq!(
            log.scale(&[0.6, 30.0]),
            (0.5, 50.0, vec![0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0])
        );
        assert!((log.position(5.0, 0.5, 50.0) - 0.5).abs() < 1e-9);
        let linear = Axis {
            name: "",
            log: false,
        };
        assert_eq!(
            linear.scale(&[0.0, 20.0]),
            (0.0, 20.0, vec![0.0, 5.0, 10.0, 15.0, 20.0])
        );

        // Missing or timed-out results must still give a valid axis.
        for values in [&[][..], &[f64::INFINITY], &[0.0]] {
            let (low, high, _) = log.scale(values);
            assert!(low < high && low > 0.0, "{values:?}: {low} {high}");
        }
    }
}

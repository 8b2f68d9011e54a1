//! Pure. Line charts as SVG: axes, ticks, lines. Colours and fonts are the page's, by class.
//!
//! ```text
//!      ├ MARGIN_LEFT ┤                            A chart has one size and the page scales it to a column, so that
//!   ▲  high ┌────────────────────────┐            letters are as large on a telephone as on a desk.
//!   │       │  lines, clipped to it  │
//!   ▼   low └────────────────────────┘
//!           low  ── x ──▶         high
//! ```

use super::put;

const WIDTH: f64 = 400.0;
const HEIGHT: f64 = 230.0;
const MARGIN_LEFT: f64 = 56.0;
const MARGIN_RIGHT: f64 = 22.0;
const MARGIN_TOP: f64 = 10.0;
const MARGIN_BOTTOM: f64 = 36.0;

/// About as many ticks as fit side by side.
const TICKS: f64 = 5.0;

/// Half the width of a digit in a label, at the font size for phones, which is the largest.
const DIGIT_HALF: f64 = 4.4;
/// The minimum gap between two labels.
const GAP: f64 = 4.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scale {
    Linear,
    Log,
}

/// `low` < `high`; on a logarithmic axis `low` > 0.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    pub(super) label: &'static str,
    scale: Scale,
    low: f64,
    pub(super) high: f64,
    pub(super) ticks: Vec<(f64, String)>,
}

pub(super) struct Series {
    /// Class of the page's style sheet: its colour and dashes.
    pub(super) class: &'static str,
    pub(super) points: Vec<(f64, f64)>,
}

pub(super) struct Chart {
    /// A description for readers who cannot see the chart.
    pub(super) description: String,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) lines: Vec<Series>,
}

impl Axis {
    /// From 0 to a round number above `most`.
    pub(super) fn linear(label: &'static str, most: f64) -> Axis {
        let most = if most > 0.0 { most } else { 1.0 };
        let step = round_step(most / TICKS);
        let count = (most / step).ceil();
        let ticks = (0..=count as u32).map(|tick| f64::from(tick) * step);
        Axis {
            label,
            scale: Scale::Linear,
            low: 0.0,
            high: count * step,
            ticks: ticks.map(|at| (at, number(at))).collect(),
        }
    }

    /// Whole decades, from below `least` to above `most`.
    pub(super) fn log(label: &'static str, least: f64, most: f64) -> Axis {
        let low = least.log10().floor();
        let high = most.log10().ceil().max(low + 1.0);
        let decades = (high - low) as i32;
        let ticks = (0..=decades).map(|decade| 10_f64.powi(low as i32 + decade));
        Axis {
            label,
            scale: Scale::Log,
            low: 10_f64.powf(low),
            high: 10_f64.powf(high),
            ticks: ticks.map(|at| (at, number(at))).collect(),
        }
    }

    /// For the latencies of so many requests. The share q of them is drawn at 1/(1-q), so every further nine gets as
    /// much room as the one before.
    pub(super) fn percentile(requests: f64) -> Axis {
        let mut axis = Axis::log("percentile", 1.0, requests.max(10.0));
        let nines = 1..axis.ticks.len();
        let label = |nines: usize| match nines {
            1 => "90".to_owned(),
            2 => "99".to_owned(),
            more => format!("99.{}", "9".repeat(more - 2)),
        };
        let ticks = nines.map(|nines| (10_f64.powi(nines as i32), label(nines)));
        axis.ticks = [(2.0, "50".to_owned())].into_iter().chain(ticks).collect();
        axis
    }

    /// Maps a value to its position on the axis, from 0 at the low end to 1 at the high end.
    fn position(&self, at: f64) -> f64 {
        let of = |number: f64| match self.scale {
            Scale::Linear => number,
            Scale::Log => number.max(self.low).log10(),
        };
        ((of(at) - of(self.low)) / (of(self.high) - of(self.low))).clamp(0.0, 1.0)
    }
}

/// 1, 2 or 5 times a power of ten, at least `rough`.
fn round_step(rough: f64) -> f64 {
    let power = 10_f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * power);
    // The sum of rounding errors must not push a step of 2 to 5.
    let found = steps.into_iter().find(|step| *step >= rough * 0.999_999);
    found.unwrap_or(10.0 * power)
}

/// `0.05`, `20`, `1.5k`, `2M`.
fn number(number: f64) -> String {
    let (scaled, unit) = match number {
        n if n >= 1e6 => (n / 1e6, "M"),
        n if n >= 1e3 => (n / 1e3, "k"),
        n => (n, ""),
    };
    let digits = format!("{scaled:.6}");
    let digits = digits.trim_end_matches('0').trim_end_matches('.');
    format!("{digits}{unit}")
}

impl Chart {
    pub(super) fn draw(&self) -> String {
        let mut out = String::new();
        put(
            &mut out,
            format_args!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{}\">", self.description),
        );
        let (left, right) = (MARGIN_LEFT, WIDTH - MARGIN_RIGHT);
        let (top, bottom) = (MARGIN_TOP, HEIGHT - MARGIN_BOTTOM);
        for (at, text) in &self.y.ticks {
            let y = self.y_of(*at);
            put(
                &mut out,
                format_args!(
                    "<path class=\"grid\" d=\"M{left} {y:.1}H{right}\"/>\
                     <text class=\"y\" x=\"{:.1}\" y=\"{:.1}\">{text}</text>",
                    left - 6.0,
                    y + 4.0
                ),
            );
        }
        for (at, _) in &self.x.ticks {
            let x = self.x_of(*at);
            put(&mut out, format_args!("<path class=\"grid\" d=\"M{x:.1} {top}V{bottom}\"/>"));
        }
        for (x, text) in self.x_labels() {
            put(&mut out, format_args!("<text class=\"x\" x=\"{x:.1}\" y=\"{:.1}\">{text}</text>", bottom + 15.0));
        }
        put(
            &mut out,
            format_args!(
                "<text class=\"label\" x=\"{:.1}\" y=\"{:.1}\">{}</text>\
                 <text class=\"label\" transform=\"translate(11 {:.1}) rotate(-90)\">{}</text>",
                f64::midpoint(left, right),
                HEIGHT - 5.0,
                self.x.label,
                f64::midpoint(top, bottom),
                self.y.label
            ),
        );
        for line in &self.lines {
            self.draw_line(line, &mut out);
        }
        out.push_str("</svg>");
        out
    }

    fn draw_line(&self, line: &Series, out: &mut String) {
        let points: Vec<String> =
            line.points.iter().map(|(x, y)| format!("{:.1},{:.1}", self.x_of(*x), self.y_of(*y))).collect();
        match &points[..] {
            [] => {}
            // A line of one point would not be seen.
            [only] => {
                let (x, y) = only.split_once(',').expect("made above");
                let class = line.class;
                put(out, format_args!("<circle class=\"dot {class}\" cx=\"{x}\" cy=\"{y}\" r=\"3\"/>"));
            }
            points => {
                put(out, format_args!("<polyline class=\"line {}\" points=\"{}\"/>", line.class, points.join(" ")))
            }
        }
    }

    /// The middle of each label below the x axis, from the last to the first. One that would touch the next is left
    /// out.
    fn x_labels(&self) -> Vec<(f64, &str)> {
        let mut free = WIDTH;
        let mut labels = Vec::new();
        for (at, text) in self.x.ticks.iter().rev() {
            let half = text.len() as f64 * DIGIT_HALF;
            // The last may be wider than the margin.
            let x = self.x_of(*at).min(WIDTH - half);
            if x + half <= free {
                labels.push((x, &**text));
                free = x - half - GAP;
            }
        }
        labels
    }

    fn x_of(&self, at: f64) -> f64 {
        MARGIN_LEFT + self.x.position(at) * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT)
    }

    fn y_of(&self, at: f64) -> f64 {
        HEIGHT - MARGIN_BOTTOM - self.y.position(at) * (HEIGHT - MARGIN_TOP - MARGIN_BOTTOM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|(_, text)| &**text).collect()
    }

    #[test]
    fn ticks_are_round_and_enclose_what_is_shown() {
        assert_eq!(ticks(&Axis::linear("", 48_210.0)), ["0", "10k", "20k", "30k", "40k", "50k"]);
        assert_eq!(ticks(&Axis::linear("", 1.0)), ["0", "0.2", "0.4", "0.6", "0.8", "1"]);
        assert_eq!(ticks(&Axis::linear("", 0.0)).len(), 6);
        assert_eq!(ticks(&Axis::log("", 0.08, 310.0)), ["0.01", "0.1", "1", "10", "100", "1k"]);
        assert_eq!(ticks(&Axis::log("", 1.0, 1.0)), ["1", "10"]);
    }

    #[test]
    fn the_last_percentiles_of_a_long_run_can_be_read() {
        for (requests, last) in [(1.0, "90"), (3e3, "99.99"), (1e6, "99.9999"), (9e8, "99.9999999")] {
            let chart = Chart {
                description: String::new(),
                x: Axis::percentile(requests),
                y: Axis::linear("ms", 1.0),
                lines: Vec::new(),
            };
            let labels = chart.x_labels();
            assert_eq!(labels[0].1, last);
            assert!(labels.iter().any(|(_, text)| *text == "50"), "{labels:?}");
            let mut end = WIDTH;
            for (x, text) in labels {
                let half = text.len() as f64 * DIGIT_HALF;
                assert!(x + half <= end, "{text} of {requests}");
                end = x - half;
            }
        }
    }

    #[test]
    fn lines_are_drawn_at_their_values() {
        let chart = Chart {
            description: "a chart".to_owned(),
            x: Axis::linear("s", 10.0),
            y: Axis::log("ms", 1.0, 100.0),
            lines: vec![Series { class: "a", points: vec![(0.0, 1.0), (5.0, 10.0), (10.0, 100.0), (10.0, 1e9)] }],
        };
        let svg = chart.draw();
        let middle = format!("{:.1},{:.1}", (56.0 + 378.0) / 2.0, (10.0 + 194.0) / 2.0);
        let wanted = format!("points=\"56.0,194.0 {middle} 378.0,10.0 378.0,10.0\"");
        assert!(svg.contains(&wanted), "{svg}");
    }
}

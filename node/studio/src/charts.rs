//! Small charts of up to one hour as inline SVG. They need neither a script nor inline styles, which the Content
//! Security Policy forbids.
//!
//! The drawing stretches to the width of the page, while its lines keep their width (CSS `vector-effect`). The labels
//! are text beside the drawing, so that they keep their size. Each sample is one unit wide, and the drawing is 100
//! units high. Missing samples leave a gap in the line, and a single sample is drawn as a dot.

use std::fmt::Write as _;

use rookery_proto::monitoring::v1::{NodeMetrics, Sample};

use super::words;

/// Sampling interval: ten seconds.
const SLOT_MS: i64 = 10_000;
/// The time ranges that users can choose, in minutes. Nodes keep their samples for one hour.
pub(crate) const RANGES: [usize; 3] = [5, 15, 60];
/// The range if the user chose none, in minutes.
const RANGE_DEFAULT: usize = 15;
/// Samples per minute.
const SLOTS_PER_MINUTE: usize = 6;
/// Points per sparkline. The samples of each range are a multiple of it.
const SPARK_POINTS: usize = 30;
/// How long a node's sample may take to arrive before it counts as missing.
const GRACE_MS: i64 = 2_000;

/// One value per sample; `None` if it is missing.
type Values = Vec<Option<f64>>;

/// A chart with its labels, rendered by `chart.html`.
pub(crate) struct Chart {
    /// An ID that is unique on the page.
    pub id: &'static str,
    /// The title.
    pub title: &'static str,
    /// A one-sentence summary, which also serves as the screen reader description.
    pub summary: String,
    /// The label of the highest grid line; the lowest is 0.
    pub top: String,
    /// The label of the middle grid line.
    pub half: String,
    /// The unit of the values; empty for plain numbers.
    pub unit: &'static str,
    /// The time that the chart covers.
    pub window: Window,
    /// The lines.
    pub lines: Vec<Line>,
}

/// A line in a chart.
pub(crate) struct Line {
    /// The name in the legend.
    pub name: &'static str,
    /// The CSS class that sets its colour and pattern.
    pub class: &'static str,
    /// The last value with its unit; a dash if it is missing.
    pub last: String,
    /// The SVG path.
    pub path: String,
    /// The value of each sample, separated by commas; empty if it is missing. The script shows them under the pointer.
    pub values: String,
}

/// The title, unit and summary of a chart.
struct Caption {
    id: &'static str,
    title: &'static str,
    unit: &'static str,
    summary: String,
}

impl Chart {
    fn new(
        window: Window,
        about: Caption,
        lines: [(&'static str, &'static str, Values); 2],
    ) -> Self {
        let Caption { id, title, unit, summary } = about;
        let highest = lines.iter().flat_map(|(_, _, values)| values.iter().flatten());
        let top = round_above(highest.copied().fold(0.0, f64::max));
        let lines = lines.map(|(name, class, values)| {
            let last = values.last().copied().flatten();
            let texts: Vec<String> =
                values.iter().map(|value| value.map(number).unwrap_or_default()).collect();
            Line {
                name,
                class,
                last: last.map_or_else(|| words::NONE.to_owned(), |it| labelled(it, unit)),
                path: path(&values, top),
                values: texts.join(","),
            }
        });
        Self {
            id,
            title,
            summary,
            top: labelled(top, unit),
            half: labelled(top / 2.0, unit),
            unit,
            window,
            lines: lines.into(),
        }
    }

    /// Returns whether there is nothing to draw.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.lines.iter().all(|line| line.path.is_empty())
    }
}

/// The time that the charts show.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    first_slot: i64,
    /// The length, which is one of [`RANGES`].
    pub minutes: usize,
}

impl Window {
    /// Returns a window that ends at the latest sample that all nodes have had time to report. Uses the default range
    /// if `minutes` is not one of [`RANGES`].
    #[must_use]
    pub(crate) fn until(now: i64, minutes: usize) -> Self {
        let minutes = if RANGES.contains(&minutes) { minutes } else { RANGE_DEFAULT };
        let end = now.saturating_sub(GRACE_MS).div_euclid(SLOT_MS);
        Self { first_slot: end - (minutes * SLOTS_PER_MINUTE) as i64, minutes }
    }

    /// Returns the number of samples.
    #[must_use]
    pub(crate) fn slots(&self) -> usize {
        self.minutes * SLOTS_PER_MINUTE
    }

    /// Returns the start of the first sample.
    #[must_use]
    pub(crate) fn start_unix_ms(&self) -> i64 {
        self.first_slot.saturating_mul(SLOT_MS)
    }

    /// Returns the times of day at the start, in the middle and at the end.
    #[must_use]
    pub(crate) fn labels(&self) -> [String; 3] {
        [0, self.slots() / 2, self.slots()]
            .map(|slot| words::time(self.start_unix_ms().saturating_add(slot as i64 * SLOT_MS)))
    }

    fn at(self, sample: &Sample) -> Option<usize> {
        let slot = sample.from_unix_ms.div_euclid(SLOT_MS).checked_sub(self.first_slot)?;
        usize::try_from(slot).ok().filter(|slot| *slot < self.slots())
    }

    /// Returns one value per sample, aggregated across all nodes.
    fn values(
        self,
        nodes: &[NodeMetrics],
        value: impl Fn(&Sample) -> Option<f64>,
        together: impl Fn(f64, f64) -> f64,
    ) -> Values {
        let mut values = vec![None; self.slots()];
        for sample in nodes.iter().flat_map(|node| &node.samples) {
            let place = self.at(sample).and_then(|at| values.get_mut(at));
            if let (Some(place), Some(new)) = (place, value(sample).filter(|it| it.is_finite())) {
                *place = Some(place.map_or(new, |old| together(old, new)));
            }
        }
        values
    }

    fn sum(self, nodes: &[NodeMetrics], field: impl Fn(&Sample) -> u64) -> u64 {
        let samples = nodes.iter().flat_map(|node| &node.samples);
        let within = samples.filter(|sample| self.at(sample).is_some());
        within.map(field).fold(0, u64::saturating_add)
    }

    /// Returns the chart of calls per second across all nodes. A second line shows the denied and failed calls.
    #[must_use]
    pub(crate) fn rates(self, nodes: &[NodeMetrics]) -> Chart {
        let calls = self.values(nodes, |it| per_second(it, it.calls), |a, b| a + b);
        let errors = self.values(
            nodes,
            |it| per_second(it, it.failed.saturating_add(it.denied)),
            |a, b| a + b,
        );
        let highest = calls.iter().flatten().copied().fold(0.0, f64::max);
        let summary = format!(
            "Last {} minutes: {}, peak {} per second, {} denied, {} failed.",
            self.minutes,
            words::several(self.sum(nodes, |it| it.calls), "call"),
            number(highest),
            words::count(self.sum(nodes, |it| it.denied)),
            words::count(self.sum(nodes, |it| it.failed)),
        );
        let about = Caption { id: "rates", title: "Calls per second", unit: "", summary };
        Chart::new(
            self,
            about,
            [("calls", "line-a", calls), ("denied or failed", "line-b", errors)],
        )
    }

    /// Returns the latency chart (median and p99) for the slowest node.
    #[must_use]
    pub(crate) fn latencies(self, nodes: &[NodeMetrics]) -> Chart {
        let ms = |us: u64| (us > 0).then(|| us as f64 / 1_000.0);
        let half = self.values(nodes, |it| ms(it.p50_us), f64::max);
        let most = self.values(nodes, |it| ms(it.p99_us), f64::max);
        let highest = |values: &Values| values.iter().flatten().copied().reduce(f64::max);
        let summary = match (highest(&half), highest(&most)) {
            (Some(half), Some(most)) => format!(
                "Peak: median {}, p99 {} (slowest node).",
                labelled(half, "ms"),
                labelled(most, "ms"),
            ),
            _ => format!("No calls in the last {} minutes.", self.minutes),
        };
        let about = Caption { id: "latencies", title: "Latency", unit: "ms", summary };
        Chart::new(self, about, [("median", "line-a", half), ("p99", "line-b", most)])
    }

    /// Returns a sparkline of one node's calls per second: its SVG path and its summary.
    #[must_use]
    pub(crate) fn spark(self, node: &NodeMetrics) -> (String, String) {
        let calls =
            self.values(std::slice::from_ref(node), |it| per_second(it, it.calls), |a, b| a + b);
        let points: Values = calls.chunks(self.slots() / SPARK_POINTS).map(mean).collect();
        let highest = points.iter().flatten().copied().fold(0.0, f64::max);
        let calls = if number(highest) == "1" { "call" } else { "calls" };
        let words = format!("Peak: {} {calls} per second", number(highest));
        (path(&points, round_above(highest)), words)
    }
}

/// Returns the mean of the values that are not missing, or `None` if all are missing.
fn mean(values: &[Option<f64>]) -> Option<f64> {
    let there: Vec<f64> = values.iter().flatten().copied().collect();
    (!there.is_empty()).then(|| there.iter().sum::<f64>() / there.len() as f64)
}

#[allow(clippy::cast_precision_loss)] // Charts show rates only to a hundredth of their height.
fn per_second(sample: &Sample, count: u64) -> Option<f64> {
    (sample.duration_ms > 0).then(|| count as f64 * 1_000.0 / f64::from(sample.duration_ms))
}

/// Rounds up to 1, 2 or 5 times a power of ten. Returns 1 for values that are not positive or not finite.
fn round_above(value: f64) -> f64 {
    if value <= 0.0 || !value.is_finite() {
        return 1.0;
    }
    let size = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|step| step * size);
    steps.into_iter().find(|step| *step >= value).unwrap_or(10.0 * size)
}

/// Formats a number with at most two decimal places, and fewer for larger numbers.
fn number(value: f64) -> String {
    let digits = match value {
        value if value >= 100.0 => 0,
        value if value >= 10.0 => 1,
        _ => 2,
    };
    let text = format!("{value:.digits$}");
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text,
    }
}

fn labelled(value: f64, unit: &str) -> String {
    match unit {
        "" => number(value),
        unit => format!("{}\u{202f}{unit}", number(value)),
    }
}

/// Returns the path of a line (SVG 2, section 9.3), with one segment for each run of values.
fn path(values: &[Option<f64>], top: f64) -> String {
    let mut path = String::new();
    let mut before = false;
    for (at, value) in values.iter().enumerate() {
        let Some(value) = value.filter(|value| value.is_finite()) else {
            before = false;
            continue;
        };
        let y = (100.0 - value / top * 100.0).clamp(0.0, 100.0);
        let command = if before { 'L' } else { 'M' };
        let after = values.get(at + 1).copied().flatten().is_some();
        let dot = if before || after { "" } else { "h.01" }; // Round line caps make it a dot.
        let _ = write!(path, "{command}{at} {}{dot}", number(y)); // Writing to a String cannot fail.
        before = true;
    }
    path
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use askama::Template as _;

    use super::*;

    #[derive(askama::Template)]
    #[template(path = "chart.html")]
    struct StandaloneChart<'a> {
        chart: &'a Chart,
    }

    fn rendered(chart: &Chart) -> String {
        StandaloneChart { chart }.render().unwrap()
    }

    const NOW: i64 = 1_795_334_405_000;

    fn sample(slots_ago: i64, calls: u64, p99_us: u64) -> Sample {
        Sample {
            from_unix_ms: (NOW - GRACE_MS).div_euclid(SLOT_MS) * SLOT_MS
                - (slots_ago + 1) * SLOT_MS,
            duration_ms: 10_000,
            calls,
            p50_us: p99_us / 2,
            p99_us,
            ..Sample::default()
        }
    }

    fn node(samples: &[Sample]) -> NodeMetrics {
        NodeMetrics { node: None, samples: samples.to_vec() }
    }

    fn drawn(chart: &Chart) -> Vec<&str> {
        chart.lines.iter().map(|line| line.path.as_str()).collect()
    }

    #[test]
    fn chart_without_samples_shows_a_placeholder() {
        for nodes in [vec![], vec![node(&[])], vec![node(&[sample(400, 7, 7)])]] {
            let chart = Window::until(NOW, 60).rates(&nodes);
            assert!(chart.is_empty());
            let page = rendered(&chart);
            assert!(page.contains("No data yet") && !page.contains("<title"), "{page}");
        }
    }

    #[test]
    fn one_sample_is_a_dot_and_gaps_stay_gaps() {
        let hour = Window::until(NOW, 60);
        let check = |samples: &[Sample], expected: &str| {
            assert_eq!(drawn(&hour.rates(&[node(samples)]))[0], expected);
        };
        check(&[sample(0, 10, 1)], "M359 0h.01");
        check(&[sample(1, 10, 1), sample(0, 5, 1)], "M358 0L359 50");
        check(&[sample(359, 10, 1), sample(1, 5, 1)], "M0 0h.01M358 50h.01");
        check(&[sample(4, 10, 1), sample(3, 10, 1), sample(0, 0, 0)], "M355 0L356 0M359 100h.01");
        check(&[sample(0, 0, 0)], "M359 100h.01");
    }

    #[test]
    fn nodes_are_added_up_and_the_slowest_is_shown() {
        let hour = Window::until(NOW, 60);
        let nodes = [node(&[sample(0, 10, 4_000)]), node(&[sample(0, 30, 9_000), sample(1, 0, 0)])];
        let rates = hour.rates(&nodes);
        assert_eq!((rates.top.as_str(), rates.half.as_str()), ("5", "2.5"));
        assert_eq!(drawn(&rates)[0], "M358 100L359 20", "0, then 4 of 5 a second");
        assert!(
            rates.summary.starts_with("Last 60 minutes: 40 calls, peak 4 per second, 0 denied")
        );
        let latencies = hour.latencies(&nodes);
        assert_eq!(latencies.top, "10\u{202f}ms");
        assert_eq!(drawn(&latencies), ["M359 55h.01", "M359 10h.01"], "no latency without calls");
        assert_eq!(latencies.lines[1].last, "9\u{202f}ms");
    }

    #[test]
    fn denied_and_failed_calls_have_a_separate_line() {
        let errors = Sample { denied: 3, failed: 2, ..sample(0, 10, 1) };
        let chart = Window::until(NOW, 60).rates(&[node(&[errors])]);
        assert_eq!(drawn(&chart), ["M359 0h.01", "M359 50h.01"]);
        assert!(chart.summary.ends_with("3 denied, 2 failed."), "{}", chart.summary);
        let one = Sample { denied: 1, ..sample(0, 1, 1) };
        let chart = Window::until(NOW, 60).rates(&[node(&[one])]);
        let summary = "Last 60 minutes: 1 call, peak 0.1 per second, 1 denied, 0 failed.";
        assert_eq!(chart.summary, summary);
    }

    #[test]
    fn chart_has_labels_and_complies_with_the_csp() {
        let page = Window::until(NOW, 60).rates(&[node(&[sample(1, 5, 1), sample(0, 5, 1)])]);
        let page = rendered(&page);
        for part in ["<title", "<desc", "role=\"img\"", "aria-labelledby", "07:00:00", "08:00:00"] {
            assert!(page.contains(part), "{part}: {page}");
        }
        assert!(!page.contains("style=") && !page.contains("<script"), "{page}");
    }

    #[test]
    fn range_selects_the_samples_and_their_values() {
        let nodes = [node(&[sample(30, 70, 1), sample(29, 10, 1), sample(0, 25, 1)])];
        let chart = Window::until(NOW, 5).rates(&nodes);
        assert_eq!(chart.lines[0].values, format!("1{}2.5", ",".repeat(29)));
        assert_eq!(chart.window.start_unix_ms(), sample(29, 0, 0).from_unix_ms);
        assert_eq!(chart.window.labels(), ["07:55:00", "07:57:30", "08:00:00"]);
        for unknown in [0, 7, usize::MAX] {
            assert_eq!(Window::until(NOW, unknown).minutes, RANGE_DEFAULT);
        }
    }

    #[test]
    fn extreme_values_still_render() {
        let extreme = Sample { calls: u64::MAX, p99_us: u64::MAX, ..sample(0, 1, 1) };
        let none = Sample { duration_ms: 0, ..sample(1, 1, 1) };
        let far = Sample { from_unix_ms: i64::MIN, ..sample(1, 1, 1) };
        let ahead = Sample { from_unix_ms: i64::MAX, ..sample(1, 1, 1) };
        let nodes = [node(&[extreme, none, far, ahead])];
        for now in [i64::MIN, 0, NOW, i64::MAX] {
            let hour = Window::until(now, 60);
            for chart in [hour.rates(&nodes), hour.latencies(&nodes)] {
                let page = rendered(&chart);
                assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
            }
            assert!(!hour.spark(&nodes[0]).0.contains("NaN"));
        }
    }

    #[test]
    fn scales_end_at_round_numbers() {
        for (value, top) in [
            (0.0, 1.0),
            (-1.0, 1.0),
            (f64::NAN, 1.0),
            (0.03, 0.05),
            (1.0, 1.0),
            (1.1, 2.0),
            (49.0, 50.0),
            (51.0, 100.0),
            (12_345.0, 20_000.0),
        ] {
            assert!((round_above(value) - top).abs() < 1e-9, "{value}: {}", round_above(value));
        }
        let texts = [0.0, 0.004, 0.25, 2.5, 10.0, 12.34, 99.96, 100.0, 20_000.0].map(number);
        assert_eq!(texts, ["0", "0", "0.25", "2.5", "10", "12.3", "100", "100", "20000"]);
    }

    #[test]
    fn sparkline_averages_its_samples() {
        let samples: Vec<Sample> = (0..24).rev().map(|ago| sample(ago, 20, 1)).collect();
        let (path, words) = Window::until(NOW, 60).spark(&node(&samples));
        assert_eq!(path, "M28 0L29 0");
        assert_eq!(words, "Peak: 2 calls per second");
    }
}

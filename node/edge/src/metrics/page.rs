//! A page of metrics, which is built again for each scrape.

use std::{fmt::Write as _, time::Duration};

use prometheus_client::{
    encoding::{EncodeMetric, text},
    metrics::{
        counter::ConstCounter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::{Metric, Registry},
};

/// Metrics with their current values. Names get the prefix `rookery_`, and counters the suffix `_total`.
///
/// Label values are not escaped, and must come from fixed sets or be IDs: the page can be read without permissions.
pub struct Page {
    registry: Registry,
    reference: String,
}

impl Default for Page {
    fn default() -> Self {
        Self { registry: Registry::with_prefix("rookery"), reference: String::new() }
    }
}

impl Page {
    /// Begins a section of the reference.
    pub fn section(&mut self, title: &str) {
        let head = "| metric | type | labels | meaning |\n| --- | --- | --- | --- |";
        let _ = writeln!(self.reference, "\n## {title}\n\n{head}"); // A string accepts every write.
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.add(name, &[], help, ConstGauge::new(saturated(value)));
    }

    /// Adds a gauge with one series for each sample. A sample has a value for each of the labels.
    pub fn gauges<const N: usize, V: TryInto<i64>>(
        &mut self,
        name: &str,
        labels: [&'static str; N],
        help: &str,
        samples: impl IntoIterator<Item = ([String; N], V)>,
    ) {
        let family = Family::<Vec<(&'static str, String)>, Gauge>::default();
        for (values, value) in samples {
            let series: Vec<(&'static str, String)> = labels.into_iter().zip(values).collect();
            family.get_or_create(&series).set(saturated(value));
        }
        self.add(name, &labels, help, family);
    }

    /// Adds a counter of seconds.
    pub fn seconds(&mut self, name: &str, help: &str, total: Duration) {
        self.add(name, &[], help, ConstCounter::new(total.as_secs_f64()));
    }

    pub(super) fn add(&mut self, name: &str, labels: &[&str], help: &str, metric: impl Metric) {
        let kind = EncodeMetric::metric_type(&metric);
        let kind = kind.as_str();
        let suffix = if kind == "counter" { "_total" } else { "" };
        let labels = Vec::from_iter(labels.iter().map(|label| format!("`{label}`"))).join(", ");
        let _ =
            writeln!(self.reference, "| `rookery_{name}{suffix}` | {kind} | {labels} | {help}. |");
        self.registry.register(name, help, metric);
    }

    /// Returns Markdown tables of all metrics, including those that have no series now.
    #[must_use]
    pub fn reference(&self) -> &str {
        &self.reference
    }

    /// Returns the page in the OpenMetrics text format.
    #[must_use]
    pub fn open_metrics(&self) -> String {
        let mut page = String::new();
        match text::encode(&mut page, &self.registry) {
            Ok(()) => page,
            Err(_) => "# the metrics could not be encoded\n".to_owned(),
        }
    }

    /// Returns the page in the Prometheus text format 0.0.4, which more tools read than OpenMetrics. In this format,
    /// the `HELP` and `TYPE` lines of a counter include the suffix of its name.
    #[must_use]
    pub fn prometheus(&self) -> String {
        let source = self.open_metrics();
        let mut page = String::with_capacity(source.len());
        for family in source.trim_end_matches("# EOF\n").split_inclusive("# HELP ") {
            let name = family.split(' ').next().unwrap_or_default();
            let kind = format!("\n# TYPE {name} counter\n");
            match family[name.len()..].split_once(kind.as_str()) {
                Some((help, samples)) => {
                    let _ =
                        write!(page, "{name}_total{help}\n# TYPE {name}_total counter\n{samples}");
                }
                None => page.push_str(family),
            }
        }
        page
    }
}

fn saturated(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_their_full_name_in_the_prometheus_format() {
        let mut page = Page::default();
        page.seconds("cpu_seconds", "Time", Duration::from_millis(1_500));
        page.gauges("term", ["group"], "Term", [(["cluster".to_owned()], u64::MAX)]);
        page.gauges("absent", ["task"], "Nothing", Vec::<([String; 1], bool)>::new());
        let expected = r#"# HELP rookery_cpu_seconds_total Time.
# TYPE rookery_cpu_seconds_total counter
rookery_cpu_seconds_total 1.5
# HELP rookery_term Term.
# TYPE rookery_term gauge
rookery_term{group="cluster"} 9223372036854775807
"#;
        assert_eq!(page.prometheus(), expected);
        assert!(page.reference().ends_with("| `rookery_absent` | gauge | `task` | Nothing. |\n"));
    }
}

//! A set of gauges whose members come and go.

use std::collections::BTreeMap;

/// The name and the labels of a gauge.
type Series = (&'static str, Vec<(&'static str, String)>);

/// The values of gauges at one time.
#[derive(Debug, Default)]
pub(super) struct Sample(BTreeMap<Series, f64>);

impl Sample {
    pub fn set(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.0.insert(series(name, labels), value);
    }

    #[cfg(test)]
    pub fn get(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Option<f64> {
        self.0.get(&series(name, labels)).copied()
    }
}

fn series(name: &'static str, labels: &[(&'static str, &str)]) -> Series {
    (name, labels.iter().map(|(key, value)| (*key, (*value).to_owned())).collect())
}

/// The gauges that this process has published last.
#[derive(Default)]
pub(super) struct Gauges(Sample);

impl Gauges {
    /// Replaces the last sample. The recorder cannot remove a gauge, so one that the new sample lacks becomes NaN.
    /// Unlike 0, NaN satisfies no threshold and is drawn as a gap.
    pub fn publish(&mut self, sample: Sample) {
        let gone = self.0.0.keys().filter(|series| !sample.0.contains_key(*series));
        for ((name, labels), value) in gone.map(|series| (series, &f64::NAN)).chain(&sample.0) {
            metrics::gauge!(*name, labels).set(*value);
        }
        self.0 = sample;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_that_the_next_sample_lacks_becomes_nan() {
        let (recorder, mut gauges) = (undb_runtime::admin::install_metrics(), Gauges::default());
        let mut publish = |values: &[(&str, f64)]| {
            let mut sample = Sample::default();
            values.iter().for_each(|(name, value)| sample.set("test_sampled", &[("name", name)], *value));
            gauges.publish(sample);
            let page = recorder.render();
            let mut lines: Vec<_> =
                page.lines().filter_map(|line| line.strip_prefix("test_sampled")).collect();
            lines.sort_unstable();
            lines.join(" ")
        };
        assert_eq!(publish(&[("a", 1.0), ("b", 2.0)]), r#"{name="a"} 1 {name="b"} 2"#);
        assert_eq!(publish(&[("b", 3.0)]), r#"{name="a"} NaN {name="b"} 3"#);
        assert_eq!(publish(&[]), r#"{name="a"} NaN {name="b"} NaN"#);
        assert_eq!(publish(&[("a", 0.0)]), r#"{name="a"} 0 {name="b"} NaN"#);
    }
}

//! Prometheus' text format. Names are `watertable_<module>_<noun>_<unit>`; callers leave out the prefix.

use std::{
    fmt::{Display, Write},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Every name begins with it.
pub(super) const PREFIX: &str = "watertable_";

/// Upper bounds of the buckets, microseconds; one more holds the rest.
const BOUNDS_US: [u64; 16] = [
    100, 200, 400, 800, 1_500, 3_000, 6_000, 12_500, 25_000, 50_000, 100_000, 200_000, 400_000, 800_000,
    1_600_000, 5_000_000,
];

/// Durations, counted by size.
#[derive(Default)]
pub struct Histogram {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// The counts of a histogram at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Buckets([u64; BOUNDS_US.len() + 1]);

impl Buckets {
    /// The 99th percentile of what was counted since an earlier moment, ms. Interpolated within its bucket, as Prometheus does.
    pub(crate) fn p99_ms_since(&self, earlier: &Self) -> Option<f32> {
        let counts = self.0.iter().zip(earlier.0).map(|(now, before)| (now - before) as f32);
        let mut rank = 0.99 * counts.clone().sum::<f32>();
        for (at, count) in counts.enumerate() {
            if count > rank {
                let low = at.checked_sub(1).map_or(0, |below| BOUNDS_US[below]);
                let width = BOUNDS_US.get(at).map_or(0, |high| high - low);
                return Some((low as f32 + width as f32 * rank / count) / 1000.0);
            }
            rank -= count;
        }
        None
    }
}

impl Histogram {
    pub(crate) fn buckets(&self) -> Buckets {
        Buckets(self.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed)))
    }

    /// Counts one.
    pub(crate) fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// How many were counted.
    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Writes the histogram.
    pub(crate) fn write(&self, out: &mut String, name: &str, help: &str) {
        let name = head(out, name, help, "histogram");
        let mut count = 0;
        for (at, bucket) in self.buckets.iter().enumerate() {
            count += bucket.load(Ordering::Relaxed);
            let _ = match BOUNDS_US.get(at) {
                Some(bound) => writeln!(out, "{name}_bucket{{le=\"{}\"}} {count}", seconds(*bound)),
                None => writeln!(out, "{name}_bucket{{le=\"+Inf\"}} {count}"),
            };
        }
        let sum = seconds(self.sum_us.load(Ordering::Relaxed));
        let _ = writeln!(out, "{name}_sum {sum}\n{name}_count {count}");
    }
}

#[expect(clippy::cast_precision_loss, reason = "shown, not computed with")]
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// Writes what a metric is; returns its full name.
fn head(out: &mut String, name: &str, help: &str, kind: &str) -> String {
    let name = format!("{PREFIX}{name}");
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    name
}

fn lines(out: &mut String, name: &str, values: &[(String, impl Display)]) {
    for (labels, value) in values {
        let _ = writeln!(out, "{name}{labels} {value}");
    }
}

/// Writes a counter. Each value comes with its labels, in braces. No two may have the same labels.
pub(crate) fn counter(out: &mut String, name: &str, help: &str, values: &[(String, impl Display)]) {
    let name = head(out, name, help, "counter");
    lines(out, &name, values);
}

/// Writes a gauge, likewise.
pub fn gauge(out: &mut String, name: &str, help: &str, values: &[(String, impl Display)]) {
    let name = head(out, name, help, "gauge");
    lines(out, &name, values);
}

/// Writes a gauge of milliseconds twice: as `<stem>_seconds`, in Prometheus' base unit, and under its released name,
/// `<stem>_milliseconds`.
pub(crate) fn duration_gauge(out: &mut String, stem: &str, help: &str, values_ms: &[(String, u64)]) {
    let in_seconds = |(labels, ms): &(String, u64)| (labels.clone(), seconds(ms.saturating_mul(1000)));
    gauge(out, &format!("{stem}_seconds"), help, &values_ms.iter().map(in_seconds).collect::<Vec<_>>());
    gauge(out, &format!("{stem}_milliseconds"), help, values_ms);
}

/// The values of a metric that has only one.
pub fn unlabelled<T>(value: T) -> [(String, T); 1] {
    [(String::new(), value)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_counts_only_what_is_new() {
        let histogram = Histogram::default();
        (0..50).for_each(|_| histogram.record(Duration::from_secs(1)));
        let earlier = histogram.buckets();
        assert_eq!(earlier.p99_ms_since(&earlier), None);
        (0..100).for_each(|nth| histogram.record(Duration::from_millis(if nth < 98 { 1 } else { 60 })));
        assert_eq!(histogram.buckets().p99_ms_since(&earlier).map(f32::round), Some(75.0));
    }

    #[test]
    fn a_duration_is_written_in_both_units() {
        let mut out = String::new();
        duration_gauge(&mut out, "lag", "Lag.", &unlabelled(1500));
        let values: Vec<_> = out.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(values, ["watertable_lag_seconds 1.5", "watertable_lag_milliseconds 1500"]);
    }
}

//! What is counted for each function, and its text for Prometheus.

use std::{fmt::Write, time::Duration};

use parking_lot::Mutex;

use crate::call::Outcome;

/// Those of one function.
#[derive(Default)]
pub(crate) struct Metrics(Mutex<Figures>);

#[derive(Clone, Default)]
pub(crate) struct Figures {
    returned: u64,
    failed: u64,
    refused: u64,
    busy: Duration,
    starts: u64,
    pub children: usize,
    /// Whether it has ever had a child.
    pub has_started: bool,
    /// Why its last child has not started, if it has not.
    pub start_error: Option<String>,
}

/// The end of its name, its type, its help, and its value.
type Family = (&'static str, &'static str, &'static str, fn(&Figures) -> f64);

const FAMILIES: [Family; 7] = [
    ("returns_total", "counter", "Calls whose handler has returned", |figures| figures.returned as f64),
    ("failures_total", "counter", "Calls that have failed, crashed or timed out", |figures| {
        figures.failed as f64
    }),
    ("refusals_total", "counter", "Calls that have got no child", |figures| figures.refused as f64),
    ("busy_seconds_total", "counter", "The time of all calls", |figures| figures.busy.as_secs_f64()),
    ("starts_total", "counter", "Attempts to start a child", |figures| figures.starts as f64),
    ("children", "gauge", "Children that have started", |figures| figures.children as f64),
    ("broken", "gauge", "1 while children do not start", |figures| figures.start_error.is_some().into()),
];

impl Metrics {
    pub(crate) fn count(&self, outcome: &Outcome, took: Duration) {
        let mut figures = self.0.lock();
        figures.busy += took;
        match outcome {
            Outcome::Returned(_) => figures.returned += 1,
            Outcome::Failed(_) => figures.failed += 1,
            Outcome::Refused(_) => figures.refused += 1,
        }
    }

    pub(crate) fn count_start(&self) {
        self.0.lock().starts += 1;
    }

    pub(crate) fn set_children(&self, children: usize, start_error: Option<String>) {
        let mut figures = self.0.lock();
        figures.children = children;
        figures.has_started |= children > 0;
        figures.start_error = start_error;
    }

    pub(crate) fn figures(&self) -> Figures {
        self.0.lock().clone()
    }
}

/// The figures of all functions, by their names.
pub(crate) fn render(functions: &[(String, Figures)]) -> String {
    let mut text = String::new();
    for (name, kind, help, value_of) in FAMILIES {
        let name = format!("watertable_function_{name}");
        let _ = writeln!(text, "# HELP {name} {help}.\n# TYPE {name} {kind}"); // a string takes all
        for (function, figures) in functions {
            let _ = writeln!(text, "{name}{{function={function:?}}} {}", value_of(figures));
        }
    }
    text
}

//! `simulation scale`: compares a large cluster with a small one.

use std::{cell::Cell, time::Duration};

use clap::Args;

use super::Output;
use crate::{
    plan::Plan,
    run::scale::{self, Figures},
    runner::process,
    trace::Trace,
    verdict::Violation,
};

/// The nodes in each zone of the small cluster. With fewer, a lost zone leaves no place for a third replica.
const SMALL: u8 = 2;
/// By how much a figure of the large cluster may exceed what follows from the small one's.
const GROWTH_MAX: f64 = 2.0;
/// How often progress is shown, in simulated time.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Let a cluster of 6 nodes and a large one lose one of three zones under writes, and compare how they heal. Each node has 100
/// replicas. Exit code 1: a cluster has not healed, or a figure grows faster than it must.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  simulation scale\n  simulation scale --nodes-per-zone 5 --output json")]
pub struct Scale {
    /// The size of the large cluster.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(2..=60))]
    nodes_per_zone: u8,
    /// Print a line for each event before.
    #[arg(long)]
    trace: bool,
    /// How the report looks.
    #[arg(long, default_value = "table")]
    output: Output,
}

impl Scale {
    pub fn run(self) -> anyhow::Result<bool> {
        let figures = match (self.measure(SMALL)?, self.measure(self.nodes_per_zone)?) {
            (Ok(small), Ok(large)) => [small, large],
            (Err(violation), _) | (_, Err(violation)) => {
                eprintln!("FAILED: {}: {}", violation.invariant, violation.what);
                return Ok(false);
            }
        };
        match self.output {
            Output::Json => println!("{}", serde_json::to_string(&figures)?),
            Output::Table => print_table(&figures),
        }
        let grown = grown(&figures);
        for name in &grown {
            eprintln!("FAILED: {name} grows more than {GROWTH_MAX} times");
        }
        Ok(grown.is_empty())
    }

    fn measure(&self, nodes_per_zone: u8) -> anyhow::Result<Result<Figures, Violation>> {
        let plan = Plan::scale(nodes_per_zone.into());
        let trace = Trace::new(self.trace);
        process::seeded(plan.seed, move || {
            let next_report = Cell::new(Duration::ZERO);
            let report = |what: &str, now: Duration| {
                if now >= next_report.get() {
                    next_report.set(now + REPORT_INTERVAL);
                    eprintln!("{} nodes, second {}: {what}", plan.nodes, now.as_secs());
                }
            };
            scale::run(&plan, &trace, &report)
        })
    }
}

/// A figure with its name.
type Row = (&'static str, fn(&Figures) -> f64);

/// What should not depend on the size of a cluster. Each node pings every other one.
const LEVEL: [Row; 3] = [
    ("Messages in an idle second, for each pair of nodes", |figures| {
        figures.idle_messages as f64 / (figures.nodes * (figures.nodes - 1) / 2) as f64
    }),
    ("Time until all partitions serve, ms", |figures| figures.serving_ms as f64),
    ("Time to heal, ms", |figures| figures.healing_ms as f64),
];

const OTHERS: [Row; 8] = [
    ("Nodes", |figures| figures.nodes as f64),
    ("Partitions", |figures| figures.partitions.into()),
    ("Acknowledged writes", |figures| figures.acknowledged_writes as f64),
    ("Failed writes", |figures| figures.failed_writes as f64),
    ("Slowest write, ms", |figures| figures.slowest_write_ms as f64),
    ("Messages until it has healed", |figures| figures.healing_messages as f64),
    ("Bytes in an idle second", |figures| figures.idle_bytes as f64),
    ("Messages in an idle second", |figures| figures.idle_messages as f64),
];

fn print_table([small, large]: &[Figures; 2]) {
    for (name, figure) in OTHERS.iter().chain(&LEVEL) {
        println!("{name:52}{:>10.0}{:>10.0}", figure(small), figure(large));
    }
}

/// The names of the figures that have grown too much.
fn grown([small, large]: &[Figures; 2]) -> Vec<&'static str> {
    let rows = LEVEL.iter().filter(|(_, figure)| figure(large) > GROWTH_MAX * figure(small));
    rows.map(|(name, _)| *name).collect()
}

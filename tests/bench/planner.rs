//! The planner and the catalog with 100 nodes, and 1,000 or 100,000 partitions: `cargo bench -p benchmarks --bench planner`.

use std::hint::black_box;

use criterion::{BatchSize, Criterion};
use watertable_core::{
    catalog::Catalog,
    model::{
        format,
        id::{GroupId, NodeId},
    },
    planner::{NodeState, Observation, Usage, plan},
};

const NODES: usize = 100;
const PARTITIONS_PER_TABLE: u32 = 10;
const ALIVE: NodeState =
    NodeState { is_alive: true, for_ms: 3_600_000, is_full: false, free_bytes: Some(u64::MAX) };

fn observe(catalog: &Catalog) -> Observation {
    let usage = |group: &GroupId| {
        let scattered = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (
            *group,
            Usage {
                item_bytes: scattered >> 33,
                log_bytes: 0,
                load: (scattered % 200) as f32,
                load_cut: None,
                size_cut: None,
            },
        )
    };
    Observation {
        nodes: catalog.nodes.keys().map(|node| (*node, ALIVE)).collect(),
        usage: catalog.partitions.keys().map(usage).collect(),
        replace_after_ms: Some(60_000),
        split_bytes: None,
    }
}

fn measure(criterion: &mut Criterion, partitions: u32) {
    let mut catalog = Catalog::sample(&[""; NODES]);
    (0..partitions / PARTITIONS_PER_TABLE).for_each(|_| catalog.add_sample_table(PARTITIONS_PER_TABLE));
    println!(
        "a snapshot of the catalog with {partitions} partitions has {} bytes",
        format::encode(&catalog).len()
    );
    let mut group = criterion.benchmark_group(format!("{partitions} partitions"));
    group.sample_size(10);
    // What every node does for a command: apply it, and find what to store.
    let mut change = |name, change: fn(&mut Catalog)| {
        let changed = |mut changed: Catalog| {
            change(&mut changed);
            black_box(changed.changes_since(&catalog))
        };
        group.bench_function(name, |bencher| {
            bencher.iter_batched(|| catalog.clone(), changed, BatchSize::SmallInput)
        });
    };
    change("a new leader", |catalog| catalog.report_sample_leader(GroupId(500), NodeId(1)));
    change("a new table of 4 partitions", |catalog| catalog.add_sample_table(4));
    let mut observation = observe(&catalog);
    group.bench_function("a plan", |bencher| bencher.iter(|| plan(&catalog, &observation)));
    observation.nodes.insert(NodeId(7), NodeState { is_alive: false, ..ALIVE });
    group.bench_function("a plan for a lost node", |bencher| bencher.iter(|| plan(&catalog, &observation)));
    catalog.add_sample_node("");
    let observation = observe(&catalog);
    group.bench_function("a plan for a new node", |bencher| bencher.iter(|| plan(&catalog, &observation)));
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    [1000, 100_000].into_iter().for_each(|partitions| measure(&mut criterion, partitions));
    criterion.final_summary();
}

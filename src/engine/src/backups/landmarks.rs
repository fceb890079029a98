//! Sets [landmarks](Landmark) for the tables whose stamps are ahead of the time.

use futures::future::join_all;
use tokio::time::sleep;
use watertable_core::catalog::archive::{ArchiveCommand, Landmark};

use crate::node::Node;

/// A landmark stands for so many intervals: the next one may be late.
const INTERVALS_MAX: u64 = 3;

pub(super) async fn run(node: &Node) {
    let interval = node.archive().settings.interval;
    loop {
        let (catalog, time_ms) = (node.catalog(), node.now_ms());
        let marks = catalog.archive.histories_ahead(time_ms).map(async |(id, history)| {
            Some((id, node.mark_table(history.definition.table, false).await.ok()?))
        });
        let marks: Vec<_> = marks.collect();
        let (histories, stamps): (Vec<_>, Vec<_>) = join_all(marks).await.into_iter().flatten().unzip();
        if let Some(stamp_ms) = stamps.into_iter().max() {
            let until_ms = time_ms + INTERVALS_MAX * interval.as_millis() as u64;
            let landmark = Landmark { time_ms, until_ms, stamp_ms };
            let _ = node.archive_command(ArchiveCommand::Landmark { histories, landmark }).await; // the next one follows
        }
        sleep(interval).await;
    }
}

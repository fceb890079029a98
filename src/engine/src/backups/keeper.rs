//! The *keeper* is the catalog's leader. It runs the loops that the archive needs once.
//!
//! A former leader may go on for a while, and does no harm. Its manifests have lower versions, and what nothing needed at
//! some version is never needed again.

use tokio::{sync::watch, time::sleep};

use super::{
    RETRY_DELAY, audits, checks, enrollment, jobs, landmarks, manifests, merger, settings, tidy, timing,
};
use crate::node::Node;

pub(super) async fn run(node: Node) {
    let mut leadership = node.catalog_group().leadership();
    loop {
        let term = leadership.led_term();
        let ended = async { while leadership.led_term() == term && leadership.changed().await {} };
        let published = watch::Sender::new(None);
        let work = Box::pin(async {
            while node.catch_up().await.is_err() {
                sleep(RETRY_DELAY).await;
            }
            tokio::join!(
                timing::run(&node),
                manifests::run(&node, &published),
                tidy::run(&node, &published),
                jobs::run(&node),
                audits::run(&node),
                checks::run(&node),
                merger::run(&node),
                landmarks::run(&node),
                settings::run(&node),
                enrollment::run(&node),
            );
        });
        tokio::select! {
            () = ended => {}
            () = work, if term.is_some() => {}
        }
        node.archive().set_audited(false);
        if leadership.led_term() == term {
            return; // the catalog has stopped
        }
    }
}

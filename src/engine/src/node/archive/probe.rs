//! Tries whether the store takes objects. A probe goes on after its request, so a repeated one finds the result of a slow store.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use watertable_objects::Error;

use crate::node::Node;

/// How long a success counts, and a failure.
const SUCCESS_KEPT: Duration = Duration::from_secs(10);
const FAILURE_KEPT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Probe {
    began: Instant,
    /// With the time until which it counts.
    result: watch::Receiver<Option<(Result<(), Error>, Instant)>>,
}

impl Probe {
    fn begin(node: &Node) -> Self {
        let (sender, result) = watch::channel(None);
        let prober = node.clone();
        node.spawn("probing the archive", async move {
            let result = write_and_read(&prober).await;
            let kept = if result.is_ok() { SUCCESS_KEPT } else { FAILURE_KEPT };
            sender.send_replace(Some((result, Instant::now() + kept)));
        });
        Self { began: Instant::now(), result }
    }

    fn counts(&self) -> bool {
        self.result.borrow().as_ref().is_none_or(|(_, until)| Instant::now() < *until)
    }
}

async fn write_and_read(node: &Node) -> Result<(), Error> {
    let store = node.archive_store()?;
    let path = format!("probe-{:016x}", node.random());
    store.put(&path, Bytes::new()).await?;
    let read = tokio::try_join!(store.get(&path, None), store.folders());
    if let Err(error) = store.delete(vec![path]).await {
        node.archive().note_failure(&error);
    }
    read.map(drop)
}

impl Node {
    /// The result of a recent probe. Errors: also if it has none yet, `timeout` after it began.
    pub(crate) async fn probe_archive(&self, timeout: Duration) -> Result<(), Error> {
        let Probe { began, mut result } = {
            let mut condition = self.archive().condition();
            condition.probe.take_if(|probe| !probe.counts());
            condition.probe.get_or_insert_with(|| Probe::begin(self)).clone()
        };
        let ended = timeout_at(began + timeout, result.wait_for(Option::is_some)).await;
        let ended = ended.ok().and_then(Result::ok).and_then(|it| it.clone());
        ended.map_or_else(
            || Err(Error::Unavailable("the store does not answer".to_owned())),
            |(result, _)| result,
        )
    }
}

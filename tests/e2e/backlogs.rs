//! Triggers and consumers keep their unread records after the retention, and no command cuts them off in silence.

use std::time::Duration;

use watertable::client::{Client, Table, TriggerChange, TriggerSettings};

use super::triggers::{all_delivered, create, create_table, new, put_all};
use crate::support::cluster::{Cluster, run_in, until};
use crate::support::function::{Function, Reply, assert_in_order};
use crate::support::history::all_of;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Runs a command without a terminal. Returns its exit code and all its output.
fn command(cluster: &Cluster, line: &str) -> (i32, String) {
    let endpoint = format!("http://{}", cluster.nodes[0].address);
    let words: Vec<&str> = line.split(' ').chain(["--endpoint", &endpoint]).collect();
    let (status, said) = run_in(cluster.root(), &words);
    (status.code().expect("it ended by itself"), said)
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, words: &str) {
    let (found, said) = command(cluster, line);
    assert!(found == code && said.contains(words), "`{line}` exits with {found}: {said}");
}

/// The table `users`, with a paused trigger and a consumer `index` that have not read its 20 records.
struct Behind {
    cluster: Cluster,
    client: Client,
    table: Table,
    function: Function,
    trigger_id: String,
}

impl Behind {
    async fn begin(retention: Duration, backlog: Duration) -> Self {
        let cluster = Cluster::start(1).await;
        let client = cluster.client();
        let name = create_table(&client, &cluster, "users", 2).await;
        client.update_retention_and_backlog(&name, retention, Some(backlog), false).await.expect("it is set");
        let function = Function::serve("/hook", |_| Reply::ok()).await;
        let mut paused = new(&name, &function.url, TriggerSettings::default());
        paused.enabled = Some(false);
        paused.name = "mailer".to_owned();
        let trigger_id = create(&client, &paused).await.trigger_id;
        expect(&cluster, "consumer read users index --until-idle", 0, "");
        put_all(&client, &name, 10, 0..2).await;
        let table = cluster.everywhere(&name).await;
        Self { cluster, client, table, function, trigger_id }
    }

    async fn until_the_stream_is_empty(&self) {
        let arn = self.table.latest_stream_arn.as_deref().expect("a stream");
        until("the records being trimmed for other readers", async || {
            all_of(&self.client, arn).await?.is_empty().then_some(())
        })
        .await;
    }

    async fn resume(&self) {
        let change = TriggerChange {
            trigger_id: self.trigger_id.clone(),
            enabled: Some(true),
            ..TriggerChange::default()
        };
        self.client.update_trigger(&change).await.expect("it is resumed");
    }

    async fn until_the_backlogs_are_trimmed(&self) {
        until("all unread records being trimmed", async || {
            let shards = self.client.trigger(&self.trigger_id).await.ok()?.shards;
            let consumer = self.client.consumer(&self.table.name, "index").await.ok()?;
            (shards.iter().all(|shard| shard.gap && shard.lag_millis == Some(0)) && consumer.lag_millis == 0)
                .then_some(())
        })
        .await;
    }

    fn read(&self, consumer: &str) -> (i32, usize) {
        let (code, said) = command(&self.cluster, &format!("consumer read users {consumer} --until-idle"));
        (code, said.matches("INSERT").count() + said.matches("MODIFY").count())
    }
}

#[tokio::test]
async fn unread_records_outlive_the_retention_and_a_restart_only_for_their_readers() {
    let mut behind = Behind::begin(SECOND, HOUR).await;
    behind.until_the_stream_is_empty().await;
    behind.cluster.kill(0);
    behind.cluster.start_all().await;
    assert_eq!(behind.read("newcomer"), (0, 0));
    assert_eq!(behind.read("index"), (0, 20));
    behind.resume().await;
    all_delivered(&behind.function, 10, 2).await;
    assert_in_order(&behind.function.delivered("id", "n"), 10, 2);
    let trigger = behind.client.trigger(&behind.trigger_id).await.expect("a trigger");
    assert_eq!((trigger.lost_millis, trigger.dropped_records), (None, 0));
    until("the log being trimmed", async || {
        let replicas = behind.cluster.status(0).await?.replicas;
        replicas.iter().filter(|it| it.table_name == "users").all(|it| it.trim_index > 2).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_loss_after_the_backlog_stays_in_the_status_until_it_is_dismissed() {
    let behind = Behind::begin(SECOND, 2 * SECOND).await;
    behind.until_the_backlogs_are_trimmed().await;
    assert_eq!(behind.read("index"), (1, 0), "it reports the gap");
    assert_eq!(behind.read("index"), (0, 0));
    expect(&behind.cluster, "trigger rewind mailer --to latest", 0, "");
    let status = || command(&behind.cluster, "cluster status").1;
    assert!(status().contains("Trigger mailer of table users has lost records"), "{}", status());
    assert!(status().contains("Consumer index of table users has lost records"), "{}", status());
    let metrics = behind.cluster.nodes[0].http("/metrics");
    for name in ["watertable_trigger_loss{", "watertable_consumer_loss{"] {
        assert!(metrics.lines().any(|line| line.starts_with(name) && line.ends_with(" 1")), "{name}");
    }
    expect(&behind.cluster, "trigger dismiss mailer", 0, "no loss");
    expect(&behind.cluster, "consumer dismiss users index", 0, "no loss");
    assert!(!status().contains("lost records"), "{}", status());
}

#[tokio::test]
async fn a_rewind_to_a_snapshot_keeps_the_loss() {
    let behind = Behind::begin(SECOND, 2 * SECOND).await;
    behind.until_the_backlogs_are_trimmed().await;
    expect(&behind.cluster, "consumer rewind users index --to snapshot --yes", 0, "moved");
    expect(&behind.cluster, "consumer list", 0, "lost records at");
}

#[tokio::test]
async fn the_losses_of_a_deleted_table_outlive_its_stream() {
    let behind = Behind::begin(SECOND, 2 * SECOND).await;
    let (cluster, client) = (&behind.cluster, &behind.client);
    expect(cluster, "table delete users --yes", 0, "");
    let has_no_stream = async || client.list_streams(None).await.ok()?.is_empty().then_some(());
    until("the stream being removed", has_no_stream).await;
    let is_lost = async || client.trigger(&behind.trigger_id).await.ok()?.lost_millis;
    until("the trigger showing its loss", is_lost).await;
    create_table(client, cluster, "users", 1).await;
    let status = command(cluster, "cluster status").1;
    assert!(status.contains("Trigger mailer of table users has lost records"), "{status}");
    assert!(status.contains("Consumer index of table users has lost records"), "{status}");

    expect(cluster, "trigger dismiss mailer", 0, "no loss");
    expect(cluster, "consumer dismiss users index", 0, "no loss");
    let is_gone = async || client.list_triggers(None).await.ok()?.is_empty().then_some(());
    until("the deleted table being forgotten", is_gone).await;
}

#[tokio::test]
async fn a_limit_is_refused_if_another_table_has_the_name_of_its_failure_table() {
    let behind = Behind::begin(HOUR, HOUR).await;
    create_table(&behind.client, &behind.cluster, "users-trigger-failures", 1).await;
    let (code, said) = command(&behind.cluster, "trigger update mailer --retries 2");
    assert!(code != 0 && said.contains("must have the partition key TriggerId"), "{said}");
}

#[tokio::test]
async fn no_command_skips_unread_records_without_consent() {
    let behind = Behind::begin(HOUR, HOUR).await;
    let removals = r#"--filter {"eventName":["REMOVE"]}"#;
    for line in [
        "trigger delete mailer",
        "trigger rewind mailer --to latest",
        &format!("trigger update mailer {removals}"),
        "consumer delete users index",
        "consumer rewind users index --to latest",
        &format!("consumer filter users index {removals}"),
    ] {
        expect(&behind.cluster, line, 1, "has 20 unread records");
    }
    let (code, said) =
        command(&behind.cluster, &format!("consumer read users index --until-idle {removals}"));
    assert!(code != 0 && said.contains("records that nobody has seen"), "{said}");
    assert_eq!(behind.read("index"), (0, 20));
    expect(&behind.cluster, "consumer delete users index", 0, "is deleted");
    expect(&behind.cluster, "trigger delete mailer --yes", 0, "deleted");
}

#[tokio::test]
async fn records_from_before_a_trigger_began_are_not_its_backlog() {
    let behind = Behind::begin(HOUR, HOUR).await;
    expect(
        &behind.cluster,
        &format!("trigger create users {}/late --name late --paused", behind.function.url),
        0,
        "",
    );
    expect(&behind.cluster, "trigger rewind late --to trim-horizon", 0, "");
    put_all(&behind.client, &behind.table.name, 3, 2..3).await;
    expect(&behind.cluster, "trigger delete late", 1, "has 3 unread records");
}

#[tokio::test]
async fn a_chosen_backlog_stays_until_the_retention_is_shortened() {
    let behind = Behind::begin(HOUR, 3 * HOUR).await;
    for (retention, backlog) in [(HOUR, 3 * HOUR), (2 * HOUR, 3 * HOUR), (HOUR, HOUR)] {
        let change =
            behind.client.update_retention(&behind.table.name, retention, false).await.expect("it is set");
        let table = behind.cluster.everywhere(&behind.table.name).await;
        assert_eq!([change.backlog_ms, table.backlog_ms].map(Duration::from_millis), [backlog; 2]);
    }
}

//! Measures triggers: how soon a function is called with a change.

use std::sync::Arc;
use std::time::Duration;

use axum::{Router, body::Bytes, extract::DefaultBodyLimit, routing::post};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::time::Instant;
use watertable_client::{NewTrigger, StartingPosition, Table, TriggerSettings};

use super::{
    Error, Output,
    arguments::Arguments,
    clients::{Plan, Schedule, latencies},
    report::{Measured, run_plan},
    requests::{VALUE_NAME, read_stamp},
};

/// How long to wait for the calls of the last writes after the run.
const LINGER: Duration = Duration::from_secs(1);

/// Records the time from write to call of the records of an event.
fn record_event(event: &[u8], schedule: Schedule, delivery: &Mutex<Histogram<u32>>) {
    let now = Instant::now();
    let Ok(event) = serde_json::from_slice::<Value>(event) else { return };
    let mut delivery = delivery.lock();
    for each in event["Records"].as_array().into_iter().flatten() {
        if let Some(stamp) = each["dynamodb"]["NewImage"][VALUE_NAME]["S"].as_str().and_then(read_stamp) {
            schedule.record_delivery(&mut delivery, stamp, now);
        }
    }
}

/// Runs writers whose values begin with the time, and a function that compares it with the time of its call.
pub(super) async fn latency(
    output: Output,
    mut plan: Plan,
    table: &Table,
    arguments: &Arguments,
) -> Result<Measured, Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let target = format!("http://{}/function", listener.local_addr()?);
    let new = NewTrigger {
        table_name: table.name.to_string(),
        target,
        starting_position: StartingPosition::Latest.into(),
        settings: Some(TriggerSettings { batch_size: Some(1000), ..TriggerSettings::default() }),
        ..NewTrigger::default()
    };
    let trigger = plan.client.create_trigger(&new).await?;
    plan.schedule = Schedule::starting_now(arguments);
    let (client, schedule) = (plan.client.clone(), plan.schedule);
    let delivery = Arc::new(Mutex::new(latencies()));
    let recorded = delivery.clone();
    let function = post(move |event: Bytes| {
        record_event(&event, schedule, &recorded);
        std::future::ready("")
    });
    let router = Router::new().route("/function", function).layer(DefaultBodyLimit::disable());
    let measuring = async {
        let measured = run_plan(output, plan, arguments).await;
        tokio::time::sleep_until(schedule.until + LINGER).await;
        measured
    };
    let measured = tokio::select! {
        measured = measuring => Ok(measured),
        served = axum::serve(listener, router) => Err(Error::Node(format!("the function stopped: {served:?}"))),
    };
    client.delete_trigger(&trigger.trigger_id).await?;
    let delivery = delivery.lock().clone();
    Ok(Measured { delivery: Some(delivery), ..measured? })
}

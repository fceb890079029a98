//! The JSON calls of version 0.1, `X-Amz-Target: Watertable_V1.<operation>`, for its scripts.
//!
//! Each is translated into the call of `watertable.v1` that has replaced it (`requests`), made through the same services and
//! guard as any other, and its response is translated back (`responses`). Nothing is added here: new operations and members
//! belong to `watertable.v1` alone.

use prost::Message;
use serde_json::{Value, json};
use watertable_engine::{guard::Guarded, node::Error, operations::triggers};
use watertable_wire::rpc::wire::v1;

use super::{Json, error, json::check_length};

mod requests;
mod responses;

const PREFIX: &str = "Watertable_V1.";

macro_rules! operations {
    ($($name:ident => $service:ident.$method:ident($request:ty) $(through $adjust:ident)? -> $respond:expr,)*) => {
        /// The name in `watertable.v1` of the operation that a target of 0.1 names. The guard goes by that name.
        pub(crate) fn replacement(target: &str) -> Option<&'static str> {
            match target.strip_prefix(PREFIX)? {
                $(stringify!($name) => Some(stringify!($method)),)*
                _ => None,
            }
        }

        /// Does the operation of a target of 0.1; `None` if there is no such operation.
        pub(crate) async fn call(services: &Json, caller: &Guarded, target: &str, body: &[u8]) -> Result<Option<Vec<u8>>, Error> {
            check_length(body)?;
            let response: Value = match target.strip_prefix(PREFIX) {
                $(Some(stringify!($name)) => {
                    let request = requests::parse::<$request>(body)?;
                    $(let request = $adjust(caller, request);)?
                    let path = concat!("/watertable.v1.", stringify!($service), "/", stringify!($method));
                    let response = exchange(services, caller, path, &request).await?;
                    $respond(&request, response)
                })*
                _ => return Ok(None),
            };
            Ok(Some(response.to_string().into_bytes()))
        }
    };
}

operations! {
    CreateTrigger => Triggers.CreateTrigger(v1::CreateTriggerRequest) through counting_every_failure -> responses::trigger,
    DeleteConsumer => Consumers.DeleteConsumer(v1::DeleteConsumerRequest) -> |_, ()| json!({}),
    DeleteTrigger => Triggers.DeleteTrigger(v1::DeleteTriggerRequest) -> |_, ()| json!({}),
    DescribeConsumer => Consumers.GetConsumer(v1::GetConsumerRequest) -> responses::consumer,
    DescribePartitions => Tables.DescribePartitions(v1::DescribePartitionsRequest) -> responses::partitions,
    DescribeTrigger => Triggers.GetTrigger(v1::GetTriggerRequest) -> responses::trigger,
    GetClusterStatus => Cluster.GetClusterStatus(v1::GetClusterStatusRequest) -> responses::cluster_status,
    ListConsumers => Consumers.ListConsumers(v1::ListConsumersRequest) -> responses::consumers,
    ListFailures => Triggers.ListFailures(v1::ListFailuresRequest) -> responses::failures,
    ListTriggers => Triggers.ListTriggers(v1::ListTriggersRequest) -> responses::triggers,
    RedriveTrigger => Triggers.RedriveTrigger(v1::RedriveTriggerRequest) -> responses::redriven,
    RewindTrigger => Triggers.RewindTrigger(v1::RewindTriggerRequest) -> responses::trigger,
    TestTrigger => Triggers.TestTrigger(v1::TestTriggerRequest) -> responses::tested,
    UpdateTrigger => Triggers.UpdateTrigger(v1::UpdateTriggerRequest) -> responses::trigger,
}

/// In 0.1 every failed call counts as an attempt, and its scripts have no member with which to ask for that.
fn counting_every_failure(
    caller: &Guarded,
    mut request: v1::CreateTriggerRequest,
) -> v1::CreateTriggerRequest {
    if triggers::can_store_outage(caller) {
        request.settings.get_or_insert_default().outage_millis = Some(0);
    }
    request
}

async fn exchange<Response: Message + Default>(
    services: &Json,
    caller: &Guarded,
    path: &str,
    request: &impl Message,
) -> Result<Response, Error> {
    let response = services.exchange(caller, path, &request.encode_to_vec()).await;
    let response = Response::decode(response.map_err(|status| error::of(&status))?);
    response.map_err(|error| Error::internal("a response does not decode", &error))
}

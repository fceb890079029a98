//! Triggers: functions that are fed by the streams of a table. The types are those of the wire protocol.

use watertable_core::model::TableName;
use watertable_wire::rpc::wire::v1;

use super::{Client, call::Target, error::Error, method::Method};

pub use v1::{
    CreateTriggerRequest as NewTrigger, Failure as FailedRecord, RedriveTriggerResponse as Redriven,
    StartingPosition, Trigger, TriggerSettings, TriggerShard, UpdateTriggerRequest as TriggerChange,
    trigger_settings::{Filters as TriggerFilters, Headers as TriggerHeaders},
};

impl Client {
    /// Creates a trigger.
    pub async fn create_trigger(&self, new: &NewTrigger) -> Result<Trigger, Error> {
        self.call(Method::CREATE_TRIGGER, Target::Any, new).await
    }

    /// Describes a trigger, with its lag. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn trigger(&self, id: &str) -> Result<Trigger, Error> {
        let request = v1::GetTriggerRequest { trigger_id: id.to_owned(), count_records: false };
        self.call(Method::GET_TRIGGER, Target::Any, &request).await
    }

    /// The same, with the number of records that wait in each shard.
    pub async fn trigger_with_counts(&self, id: &str) -> Result<Trigger, Error> {
        let request = v1::GetTriggerRequest { trigger_id: id.to_owned(), count_records: true };
        self.call(Method::GET_TRIGGER, Target::Any, &request).await
    }

    /// The triggers of one table or of all tables, in order of creation.
    pub async fn list_triggers(&self, table: Option<&TableName>) -> Result<Vec<Trigger>, Error> {
        let request =
            v1::ListTriggersRequest { table_name: table.map(ToString::to_string).unwrap_or_default() };
        let answer: v1::ListTriggersResponse =
            self.call(Method::LIST_TRIGGERS, Target::Any, &request).await?;
        Ok(answer.triggers)
    }

    /// Changes a trigger.
    pub async fn update_trigger(&self, change: &TriggerChange) -> Result<Trigger, Error> {
        self.call(Method::UPDATE_TRIGGER, Target::Any, change).await
    }

    /// Deletes a trigger.
    pub async fn delete_trigger(&self, id: &str) -> Result<(), Error> {
        let request = v1::DeleteTriggerRequest { trigger_id: id.to_owned() };
        self.call(Method::DELETE_TRIGGER, Target::Any, &request).await
    }

    /// Moves a trigger to another position in its streams. `timestamp_ms`: since 1970, with `AtTimestamp`.
    pub async fn rewind_trigger(
        &self,
        id: &str,
        position: StartingPosition,
        timestamp_ms: Option<u64>,
    ) -> Result<Trigger, Error> {
        let request = v1::RewindTriggerRequest {
            trigger_id: id.to_owned(),
            starting_position: position.into(),
            starting_timestamp_millis: timestamp_ms,
        };
        self.call(Method::REWIND_TRIGGER, Target::Any, &request).await
    }

    /// Records that a trigger has given up, oldest first, starting behind failure `behind`. Also returns the id of the
    /// last one if there are more.
    pub async fn list_failures(
        &self,
        id: &str,
        limit: u32,
        behind: Option<String>,
    ) -> Result<(Vec<FailedRecord>, Option<String>), Error> {
        let request =
            v1::ListFailuresRequest { trigger_id: id.to_owned(), limit, exclusive_start_failure_id: behind };
        let answer: v1::ListFailuresResponse =
            self.call(Method::LIST_FAILURES, Target::Any, &request).await?;
        Ok((answer.failures, answer.last_failure_id))
    }

    /// Delivers up to `limit` failed records again, starting behind failure `behind`. It waits for as long as the function's calls
    /// may take, whatever the client's deadline is.
    pub async fn redrive_trigger(
        &self,
        id: &str,
        limit: u32,
        behind: Option<String>,
    ) -> Result<Redriven, Error> {
        self.redrive_records(id, &[], limit, behind).await
    }

    /// The same, but only for the records with these failure ids, unless there are none.
    pub async fn redrive_records(
        &self,
        id: &str,
        failure_ids: &[String],
        limit: u32,
        behind: Option<String>,
    ) -> Result<Redriven, Error> {
        let request = v1::RedriveTriggerRequest {
            trigger_id: id.to_owned(),
            limit,
            exclusive_start_failure_id: behind,
            failure_ids: failure_ids.to_vec(),
        };
        self.call(Method::REDRIVE_TRIGGER, Target::Any, &request).await
    }

    /// Deletes failed records of a trigger without delivering them.
    pub async fn dismiss_failures(&self, id: &str, failure_ids: &[String]) -> Result<(), Error> {
        let request =
            v1::DismissFailuresRequest { trigger_id: id.to_owned(), failure_ids: failure_ids.to_vec() };
        self.call(Method::DISMISS_FAILURES, Target::Any, &request).await
    }

    /// Forgets that a trigger has lost or dropped records.
    pub async fn dismiss_trigger_loss(&self, id: &str) -> Result<Trigger, Error> {
        let request = v1::DismissTriggerLossRequest { trigger_id: id.to_owned() };
        self.call(Method::DISMISS_TRIGGER_LOSS, Target::Any, &request).await
    }

    /// Calls the function of a trigger once without records. Returns the error, if there was one.
    pub async fn test_trigger(&self, id: &str) -> Result<Option<String>, Error> {
        let request = v1::TestTriggerRequest { trigger_id: id.to_owned() };
        let answer: v1::TestTriggerResponse = self.call(Method::TEST_TRIGGER, Target::Any, &request).await?;
        Ok(answer.error)
    }
}

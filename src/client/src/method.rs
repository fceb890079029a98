//! The methods of the API, and whether they change anything.

use tonic::codegen::http::uri::PathAndQuery;

/// Whether a call may be repeated when it is unknown whether it happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// The call changes nothing.
    Read,
    /// The call changes something.
    Write,
    /// The call changes something, but all its attempts carry the same key, and the cluster executes it only once.
    WriteOnce,
}

/// One method of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    pub(super) path: &'static str,
    pub(super) intent: Intent,
}

macro_rules! methods {
    ($($(#[$doc:meta])* $name:ident = $path:literal, $intent:ident;)*) => {
        impl Method {
            $($(#[$doc])* pub const $name: Self =
                Self { path: concat!("/watertable.v1.", $path), intent: Intent::$intent };)*

            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

methods! {
    /// Puts one item.
    PUT_ITEM = "Items/PutItem", WriteOnce;
    /// Reads one item.
    GET_ITEM = "Items/GetItem", Read;
    /// Updates one item.
    UPDATE_ITEM = "Items/UpdateItem", WriteOnce;
    /// Deletes one item.
    DELETE_ITEM = "Items/DeleteItem", WriteOnce;
    /// Up to 25 puts and deletes.
    BATCH_WRITE_ITEM = "Items/BatchWriteItem", WriteOnce;
    /// Up to 100 reads.
    BATCH_GET_ITEM = "Items/BatchGetItem", Read;
    /// A page of the items of a partition key.
    QUERY = "Items/Query", Read;
    /// A page of a table.
    SCAN = "Items/Scan", Read;
    /// Searches a vector index.
    SEARCH_VECTORS = "Items/SearchVectors", Read;
    /// Up to 64 calls on single items. It is never repeated, but its calls are.
    BUNDLE = "Items/Bundle", Write;
    /// Up to 100 writes, all or none.
    TRANSACT_WRITE_ITEMS = "Transactions/TransactWriteItems", WriteOnce;
    /// Up to 100 reads of one moment.
    TRANSACT_GET_ITEMS = "Transactions/TransactGetItems", Read;
    /// A PartiQL statement.
    EXECUTE_STATEMENT = "Statements/ExecuteStatement", WriteOnce;
    /// Up to 100 PartiQL statements, all or none.
    EXECUTE_TRANSACTION = "Statements/ExecuteTransaction", WriteOnce;
    /// Creates an access key.
    CREATE_ACCESS_KEY = "AccessKeys/CreateAccessKey", Write;
    /// Lists all access keys.
    LIST_ACCESS_KEYS = "AccessKeys/ListAccessKeys", Read;
    /// Changes an access key.
    UPDATE_ACCESS_KEY = "AccessKeys/UpdateAccessKey", Write;
    /// Gives an access key a new secret.
    ROTATE_ACCESS_KEY = "AccessKeys/RotateAccessKey", Write;
    /// Deletes an access key.
    DELETE_ACCESS_KEY = "AccessKeys/DeleteAccessKey", Write;
    /// Adds the access keys of another cluster in the archive.
    RESTORE_ACCESS_KEYS = "AccessKeys/RestoreAccessKeys", Write;
    /// Creates a table.
    CREATE_TABLE = "Tables/CreateTable", Write;
    /// Describes a table.
    DESCRIBE_TABLE = "Tables/DescribeTable", Read;
    /// Reads a page of table names.
    LIST_TABLES = "Tables/ListTables", Read;
    /// Turns a stream on or off.
    UPDATE_TABLE = "Tables/UpdateTable", Write;
    /// Adds a global index to a table.
    CREATE_INDEX = "Tables/CreateIndex", Write;
    /// Deletes a global index.
    DELETE_INDEX = "Tables/DeleteIndex", Write;
    /// Deletes a table.
    DELETE_TABLE = "Tables/DeleteTable", Write;
    /// Splits the partitions of a table.
    SPLIT_TABLE = "Tables/SplitTable", Write;
    /// Reads a page of the list of streams.
    LIST_STREAMS = "Streams/ListStreams", Read;
    /// Reads a stream and a page of its shards.
    DESCRIBE_STREAM = "Streams/DescribeStream", Read;
    /// Creates a shard iterator.
    GET_SHARD_ITERATOR = "Streams/GetShardIterator", Read;
    /// Reads a page of records.
    GET_RECORDS = "Streams/GetRecords", Read;
    /// Discards the records of a stream.
    DISCARD_STREAM = "Streams/DiscardStream", Write;
    /// Reads a page of a search.
    SEARCH_RECORDS = "Streams/SearchRecords", Read;
    /// Plans an undo.
    PLAN_UNDO = "Streams/PlanUndo", Read;
    /// Undoes changes.
    UNDO = "Streams/Undo", Write;
    /// Follows a stream.
    SUBSCRIBE = "Streams/Subscribe", Read;
    /// Takes part in a consumer.
    CONSUME = "Consumers/Consume", Read;
    /// Describes a consumer.
    GET_CONSUMER = "Consumers/GetConsumer", Read;
    /// Lists consumers.
    LIST_CONSUMERS = "Consumers/ListConsumers", Read;
    /// Moves a consumer.
    REWIND_CONSUMER = "Consumers/RewindConsumer", Write;
    /// Changes the filters of a consumer, or dismisses its loss.
    UPDATE_CONSUMER = "Consumers/UpdateConsumer", Write;
    /// Stores what a sink says of itself.
    REPORT_SINK = "Consumers/ReportSink", Write;
    /// Deletes a consumer.
    DELETE_CONSUMER = "Consumers/DeleteConsumer", Write;
    /// Creates a trigger.
    CREATE_TRIGGER = "Triggers/CreateTrigger", Write;
    /// Describes a trigger.
    GET_TRIGGER = "Triggers/GetTrigger", Read;
    /// Lists triggers.
    LIST_TRIGGERS = "Triggers/ListTriggers", Read;
    /// Changes a trigger.
    UPDATE_TRIGGER = "Triggers/UpdateTrigger", Write;
    /// Deletes a trigger.
    DELETE_TRIGGER = "Triggers/DeleteTrigger", Write;
    /// Moves a trigger to another position in its streams.
    REWIND_TRIGGER = "Triggers/RewindTrigger", Write;
    /// Lists records that a trigger has given up.
    LIST_FAILURES = "Triggers/ListFailures", Read;
    /// Delivers given-up records again.
    REDRIVE_TRIGGER = "Triggers/RedriveTrigger", Write;
    /// Deletes failed records.
    DISMISS_FAILURES = "Triggers/DismissFailures", Write;
    /// Forgets the losses of a trigger.
    DISMISS_TRIGGER_LOSS = "Triggers/DismissTriggerLoss", Write;
    /// Checks whether the function of a trigger answers.
    TEST_TRIGGER = "Triggers/TestTrigger", Write;
    /// Reads the status of the cluster as one node knows it.
    GET_CLUSTER_STATUS = "Cluster/GetClusterStatus", Read;
    /// Removes a node from the cluster for good.
    REMOVE_NODE = "Cluster/RemoveNode", Write;
    /// Reads the planner's plan.
    GET_PLAN = "Cluster/GetPlan", Read;
    /// Pauses the planner, or resumes it.
    UPDATE_PLANNER = "Cluster/UpdatePlanner", Write;
    /// Lets a partition continue without most of its replicas.
    RECOVER_PARTITION = "Cluster/RecoverPartition", Write;
    /// Makes a token with which nodes may join.
    CREATE_INVITATION = "Cluster/CreateInvitation", Read;
    /// Begins to replace the secret of the nodes.
    ROTATE_SECRET = "Cluster/RotateSecret", Write;
    /// Begins a scrub on all nodes.
    START_SCRUB = "Cluster/StartScrub", Write;
    /// The scrubs of all nodes.
    GET_SCRUBS = "Cluster/GetScrubs", Read;
    /// Lists the latest audit events.
    LIST_AUDIT_EVENTS = "Cluster/ListAuditEvents", Read;
    /// Backs up a table.
    CREATE_BACKUP = "Backups/CreateBackup", Write;
    /// Describes a backup.
    DESCRIBE_BACKUP = "Backups/DescribeBackup", Read;
    /// Reads a page of backups.
    LIST_BACKUPS = "Backups/ListBackups", Read;
    /// Deletes a backup.
    DELETE_BACKUP = "Backups/DeleteBackup", Write;
    /// Turns point-in-time recovery on or off.
    UPDATE_CONTINUOUS_BACKUPS = "Backups/UpdateContinuousBackups", Write;
    /// Lists the times to which tables can be restored.
    LIST_RECOVERY_WINDOWS = "Backups/ListRecoveryWindows", Read;
    /// Begins to restore a backup.
    RESTORE_TABLE_FROM_BACKUP = "Backups/RestoreTableFromBackup", Write;
    /// Begins to restore a moment.
    RESTORE_TABLE_TO_POINT_IN_TIME = "Backups/RestoreTableToPointInTime", Write;
    /// Plans a restore.
    PLAN_RESTORE = "Backups/PlanRestore", Read;
    /// Gives up exports and imports.
    CANCEL_JOBS = "Backups/CancelJobs", Write;
    /// Describes a restore.
    DESCRIBE_RESTORE = "Backups/DescribeRestore", Read;
    /// Lists restores.
    LIST_RESTORES = "Backups/ListRestores", Read;
    /// Gives up a restore.
    CANCEL_RESTORE = "Backups/CancelRestore", Write;
    /// Begins a new folder in the archive.
    RESET_ARCHIVE = "Backups/ResetArchive", Write;
}

impl Method {
    pub(super) fn path(self) -> PathAndQuery {
        PathAndQuery::from_static(self.path)
    }
}

#[cfg(test)]
mod tests {
    use watertable_wire::rpc::wire::DESCRIPTORS;

    use super::*;

    #[test]
    fn paths_are_in_the_descriptors_and_complete() {
        let text = String::from_utf8_lossy(DESCRIPTORS);
        for method in Method::ALL {
            let name = method.path.rsplit('/').next().expect("a path has a last part");
            assert!(text.contains(name), "{} is not a method of the API", method.path);
            assert_eq!(method.path().as_str(), method.path);
        }
        assert_eq!(Method::ALL.len(), 79, "one for each rpc of proto/watertable/v1 that the client calls");
    }
}

//! The action that each operation needs. gRPC and the DynamoDB protocol have the same names for the same operations.

/// What an operation needs.
#[derive(Debug)]
pub(super) struct Rule {
    pub operation: &'static str,
    /// The action in policies.
    pub action: &'static str,
    pub scope: Scope,
    pub is_audited: bool,
}

/// What an action is needed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// On the tables, streams or triggers that the request names. The operation authorizes them.
    Resources,
    /// On [`Rule::resource`].
    Cluster,
    /// On `*`, and even with `--insecure-grpc`: it gives or takes access.
    Access,
}

macro_rules! rules {
    ($($service:literal, $scope:ident, audited: $audited:literal => $($operation:ident $(as $action:ident)?),+;)*) => {
        /// The rule of an operation.
        pub(super) fn rule(operation: &str) -> &'static Rule {
            match operation {
                $($(stringify!($operation) => &Rule {
                    operation: stringify!($operation),
                    action: concat!($service, ":", rules!(@first $($action)? $operation)),
                    scope: Scope::$scope,
                    is_audited: $audited,
                },)+)*
                _ => &UNLISTED,
            }
        }
    };
    (@first $first:ident $($other:ident)?) => { stringify!($first) };
}

const UNLISTED: Rule =
    Rule { operation: "Unlisted", action: "watertable:Unlisted", scope: Scope::Cluster, is_audited: false };

rules! {
    // Items need the action of their `Verb`.
    "dynamodb", Resources, audited: false =>
        GetItem, PutItem, UpdateItem, DeleteItem, BatchGetItem, BatchWriteItem, Query, Scan, SearchVectors, Bundle,
        ReadFile as BatchWriteItem,
        TransactGetItems, TransactWriteItems, ExecuteStatement, BatchExecuteStatement, ExecuteTransaction,
        DescribeTable, DescribePartitions as DescribeTable, DescribeTimeToLive, DescribeContinuousBackups,
        ListTagsOfResource, GetResourcePolicy, DescribeBackup, DescribeExport, DescribeImport, DescribeRestore as DescribeTable,
        PlanRestore as RestoreTableToPointInTime,
        DescribeKinesisStreamingDestination, DescribeContributorInsights, DescribeTableReplicaAutoScaling,
        DescribeStream, GetShardIterator, GetRecords, Subscribe as GetRecords, ListItemChanges as GetRecords,
        SearchRecords as GetRecords, PlanUndo as GetRecords;
    "dynamodb", Resources, audited: true =>
        CreateTable, UpdateTable, CreateIndex as UpdateTable, DeleteIndex as UpdateTable, DeleteTable,
        SplitTable as UpdateTable, Undo as GetRecords, BeginUndo as GetRecords,
        UpdateTimeToLive, TagResource, UntagResource, PutResourcePolicy, DeleteResourcePolicy,
        CreateBackup, DeleteBackup, UpdateContinuousBackups, RestoreTableFromBackup, RestoreTableToPointInTime,
        CancelRestore as DeleteTable, ExportTableToPointInTime, CancelJobs as ExportTableToPointInTime, ImportTable;
    "dynamodb", Cluster, audited: false =>
        ListTables, ListStreams, DescribeLimits, DescribeEndpoints,
        ListBackups, ListRecoveryWindows as ListBackups, ListRestores as ListBackups, ListExports, ListImports,
        ListContributorInsights, ListGlobalTables, DescribeGlobalTable, DescribeGlobalTableSettings;

    // These tell a caller nothing but who it is.
    "sts", Resources, audited: false => GetCallerIdentity;
    "application-autoscaling", Resources, audited: false => DescribeScalableTargets;

    "lambda", Resources, audited: false =>
        GetTrigger as GetEventSourceMapping, ListFailures as GetEventSourceMapping, ListTriggerTags as ListTags,
        ListTriggerCalls as GetEventSourceMapping;
    "lambda", Resources, audited: true =>
        UpdateTrigger as UpdateEventSourceMapping, RewindTrigger as UpdateEventSourceMapping,
        RedriveTrigger as UpdateEventSourceMapping, DismissFailures as UpdateEventSourceMapping,
        DismissTriggerLoss as UpdateEventSourceMapping, TestTrigger as UpdateEventSourceMapping,
        DeleteTrigger as DeleteEventSourceMapping, TagTrigger as TagResource, UntagTrigger as UntagResource;
    "lambda", Cluster, audited: false => ListTriggers as ListEventSourceMappings;
    "lambda", Cluster, audited: true => CreateTrigger as CreateEventSourceMapping;

    "watertable", Resources, audited: false => Consume, ReportSink as Consume, GetConsumer, ListConsumers;
    "watertable", Resources, audited: true => RewindConsumer as Consume, UpdateConsumer as Consume, DeleteConsumer, DiscardStream;
    "watertable", Cluster, audited: false =>
        GetClusterStatus, GetLoadHistory as GetClusterStatus, GetPlan as GetClusterStatus,
        GetScrubs as GetClusterStatus, GetMetrics, ServerReflectionInfo as DescribeApi;
    "watertable", Cluster, audited: true => RemoveNode, Join, UpdatePlanner, RecoverPartition, StartScrub, ResetArchive;
    "watertable", Access, audited: false => ListAccessKeys, ListAuditEvents;
    "watertable", Access, audited: true =>
        CreateAccessKey, UpdateAccessKey, RotateAccessKey, DeleteAccessKey, RestoreAccessKeys, CreateInvitation, RotateSecret;
}

/// What is done with items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the operations of the same names")]
pub enum Verb {
    Get,
    Put,
    Update,
    Delete,
    Check,
    Query,
    Scan,
}

impl Rule {
    /// All do, but for the calls of nodes, and what shows an operator the state of this one.
    pub(super) fn needs_current_catalog(&self) -> bool {
        !matches!(self.operation, "Unlisted" | "Join" | "GetClusterStatus" | "GetMetrics")
    }

    /// The action for items. Source: Amazon DynamoDB Developer Guide, "Using IAM with DynamoDB transactions" and "IAM
    /// security policies with PartiQL".
    pub(crate) fn action_for(&self, verb: Verb) -> &'static str {
        let is_statement =
            matches!(self.operation, "ExecuteStatement" | "BatchExecuteStatement" | "ExecuteTransaction");
        match (verb, is_statement) {
            _ if matches!(self.operation, "BatchGetItem" | "BatchWriteItem" | "ReadFile") => self.action,
            (Verb::Get | Verb::Check | Verb::Query | Verb::Scan, true) => "dynamodb:PartiQLSelect",
            (Verb::Put, true) => "dynamodb:PartiQLInsert",
            (Verb::Update, true) => "dynamodb:PartiQLUpdate",
            (Verb::Delete, true) => "dynamodb:PartiQLDelete",
            (Verb::Get, false) => "dynamodb:GetItem",
            (Verb::Put, false) => "dynamodb:PutItem",
            (Verb::Update, false) => "dynamodb:UpdateItem",
            (Verb::Delete, false) => "dynamodb:DeleteItem",
            (Verb::Check, false) => "dynamodb:ConditionCheckItem",
            (Verb::Query, false) => "dynamodb:Query",
            (Verb::Scan, false) => "dynamodb:Scan",
        }
    }

    /// The resource of an operation that names none. Lists have a pattern of what they show, which `*` in a policy matches, too.
    pub(crate) fn resource(&self) -> &'static str {
        match self.operation {
            "ListTables" => "arn:aws:dynamodb:us-east-1:000000000000:table/*",
            "ListStreams" => "arn:aws:dynamodb:us-east-1:000000000000:table/*/stream/*",
            _ => "*",
        }
    }

    /// The operation, if it is a transaction.
    pub(crate) fn enclosing(&self) -> Option<&'static str> {
        matches!(self.operation, "TransactGetItems" | "TransactWriteItems" | "ExecuteTransaction")
            .then_some(self.operation)
    }
}

//! The requests of the DynamoDB protocol, member by member, as in AWS's service models. The members of requests for items
//! and of indexes stand in the order in which DynamoDB lists their violations. Members of global tables, which Watertable does not
//! have, are listed as `Unread`, so that requests with them are rejected instead of misunderstood.

use super::{
    json::{Attributes, Boolean, List, Long, Map, Text, Timestamp, Value},
    shape::{
        Shaped, Unread,
        constraints::{
            AttributeAction, AttributeNameList, BatchGetRequestMap, BatchWriteItemRequestMap, BillingMode,
            ClientRequestToken, ComparisonOperator, ConditionalOperator, IndexName, KeyList, KeySchema,
            KeySchemaAttributeName, KeyType, ListTablesInputLimit, NonKeyAttributeNameList,
            ParameterizedStatements, PartiQLBatchRequest, PartiQLNextToken, PartiQLStatement,
            PolicyRevisionId, PositiveIntegerObject, PositiveLongObject, PreparedStatementParameters,
            ProjectionType, ResourceArnString, ReturnConsumedCapacity, ReturnItemCollectionMetrics,
            ReturnValue, ReturnValuesOnConditionCheckFailure, ScalarAttributeType, ScanSegment,
            ScanTotalSegments, Select, SequenceNumber, ShardFilterType, ShardId, ShardIterator,
            ShardIteratorType, StreamArn, StreamViewType, TableArn, TableClass, TableName, TagKeyString,
            TagValueString, TimeToLiveAttributeName, TransactGetItemList, TransactWriteItemList,
        },
        structure,
    },
    vector_indexes::{VectorIndex, VectorIndexUpdate},
};

// ---- tables

structure! { CreateTable {
    table_name: "TableName" required Shaped<TableArn>,
    attribute_definitions: "AttributeDefinitions" optional List<AttributeDefinition>,
    key_schema: "KeySchema" optional Shaped<KeySchema>,
    global_indexes: "GlobalSecondaryIndexes" optional List<GlobalSecondaryIndex>,
    local_indexes: "LocalSecondaryIndexes" optional List<LocalSecondaryIndex>,
    billing_mode: "BillingMode" optional Shaped<BillingMode>,
    throughput: "ProvisionedThroughput" optional ProvisionedThroughput,
    stream: "StreamSpecification" optional StreamSpecification,
    encryption: "SSESpecification" optional SSESpecification,
    tags: "Tags" optional List<Tag>,
    class: "TableClass" optional Shaped<TableClass>,
    deletion_protected: "DeletionProtectionEnabled" optional Boolean,
    warm_throughput: "WarmThroughput" optional WarmThroughput,
    resource_policy: "ResourcePolicy" optional Text,
    on_demand_throughput: "OnDemandThroughput" optional OnDemandThroughput,
    global_table_source: "GlobalTableSourceArn" optional Unread,
    global_table_mode: "GlobalTableSettingsReplicationMode" optional Unread,
    vector_indexes: "VectorIndexes" optional List<VectorIndex>,
}}

structure! { AttributeDefinition {
    name: "AttributeName" required Shaped<KeySchemaAttributeName>,
    kind: "AttributeType" required Shaped<ScalarAttributeType>,
}}

structure! { KeySchemaElement {
    name: "AttributeName" required Shaped<KeySchemaAttributeName>,
    kind: "KeyType" required Shaped<KeyType>,
}}

structure! { LocalSecondaryIndex {
    key_schema: "KeySchema" required Shaped<KeySchema>,
    projection: "Projection" required Projection,
    name: "IndexName" required Shaped<IndexName>,
}}

structure! { GlobalSecondaryIndex {
    key_schema: "KeySchema" required Shaped<KeySchema>,
    projection: "Projection" required Projection,
    name: "IndexName" required Shaped<IndexName>,
    throughput: "ProvisionedThroughput" optional ProvisionedThroughput,
    on_demand_throughput: "OnDemandThroughput" optional OnDemandThroughput,
    warm_throughput: "WarmThroughput" optional WarmThroughput,
}}

structure! { Projection {
    kind: "ProjectionType" optional Shaped<ProjectionType>,
    names: "NonKeyAttributes" optional Shaped<NonKeyAttributeNameList>,
}}

structure! { GlobalSecondaryIndexUpdate {
    update: "Update" optional UpdateGlobalSecondaryIndexAction,
    create: "Create" optional GlobalSecondaryIndex,
    delete: "Delete" optional DeleteGlobalSecondaryIndexAction,
}}

structure! { UpdateGlobalSecondaryIndexAction {
    name: "IndexName" required Shaped<IndexName>,
    throughput: "ProvisionedThroughput" optional ProvisionedThroughput,
    on_demand_throughput: "OnDemandThroughput" optional OnDemandThroughput,
    warm_throughput: "WarmThroughput" optional WarmThroughput,
}}

structure! { DeleteGlobalSecondaryIndexAction {
    name: "IndexName" required Shaped<IndexName>,
}}

structure! { ProvisionedThroughput {
    write: "WriteCapacityUnits" required Shaped<PositiveLongObject>,
    read: "ReadCapacityUnits" required Shaped<PositiveLongObject>,
}}

structure! { OnDemandThroughput {
    read: "MaxReadRequestUnits" optional Long,
    write: "MaxWriteRequestUnits" optional Long,
}}

structure! { WarmThroughput {
    read: "ReadUnitsPerSecond" optional Long,
    write: "WriteUnitsPerSecond" optional Long,
}}

structure! { StreamSpecification {
    enabled: "StreamEnabled" required Boolean,
    view_type: "StreamViewType" optional Shaped<StreamViewType>,
}}

structure! { SSESpecification {
    enabled: "Enabled" optional Boolean,
    kind: "SSEType" optional Text,
    key: "KMSMasterKeyId" optional Text,
}}

structure! { Tag {
    key: "Key" required Shaped<TagKeyString>,
    value: "Value" optional Shaped<TagValueString>,
}}

structure! { UpdateTable {
    table_name: "TableName" required Shaped<TableArn>,
    attribute_definitions: "AttributeDefinitions" optional List<AttributeDefinition>,
    billing_mode: "BillingMode" optional Shaped<BillingMode>,
    throughput: "ProvisionedThroughput" optional ProvisionedThroughput,
    global_indexes: "GlobalSecondaryIndexUpdates" optional List<GlobalSecondaryIndexUpdate>,
    stream: "StreamSpecification" optional StreamSpecification,
    encryption: "SSESpecification" optional SSESpecification,
    replicas: "ReplicaUpdates" optional List<Unread>,
    class: "TableClass" optional Shaped<TableClass>,
    deletion_protected: "DeletionProtectionEnabled" optional Boolean,
    consistency: "MultiRegionConsistency" optional Unread,
    witnesses: "GlobalTableWitnessUpdates" optional List<Unread>,
    on_demand_throughput: "OnDemandThroughput" optional OnDemandThroughput,
    warm_throughput: "WarmThroughput" optional WarmThroughput,
    global_table_mode: "GlobalTableSettingsReplicationMode" optional Unread,
    disassociation: "DisassociationProtectionEnabled" optional Unread,
    vector_indexes: "VectorIndexUpdates" optional List<VectorIndexUpdate>,
    replaces_stream: "WatertableReplacesStream" optional Boolean,
}}

structure! {
    /// The request of `DeleteTable`, `DescribeTable` and other descriptions.
    OfTable {
    table_name: "TableName" required Shaped<TableArn>,
}}

structure! { UpdateTimeToLive {
    table_name: "TableName" required Shaped<TableArn>,
    specification: "TimeToLiveSpecification" required TimeToLiveSpecification,
}}

structure! { TimeToLiveSpecification {
    enabled: "Enabled" required Boolean,
    attribute: "AttributeName" required Shaped<TimeToLiveAttributeName>,
}}

structure! { ListTables {
    start: "ExclusiveStartTableName" optional Shaped<TableName>,
    limit: "Limit" optional Shaped<ListTablesInputLimit>,
}}

structure! { PutResourcePolicy {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
    policy: "Policy" required Text,
    expected: "ExpectedRevisionId" optional Shaped<PolicyRevisionId>,
    is_confirmed: "ConfirmRemoveSelfResourceAccess" optional Boolean,
}}

structure! { GetResourcePolicy {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
}}

structure! { DeleteResourcePolicy {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
    expected: "ExpectedRevisionId" optional Shaped<PolicyRevisionId>,
}}

structure! { TagResource {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
    tags: "Tags" required List<Tag>,
}}

structure! { UntagResource {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
    keys: "TagKeys" required List<Shaped<TagKeyString>>,
}}

structure! { ListTagsOfResource {
    resource: "ResourceArn" required Shaped<ResourceArnString>,
    next: "NextToken" optional Text,
}}

structure! {
    /// The request of `DescribeLimits` and `DescribeEndpoints`.
    Nothing {}
}

// ---- items

structure! { PutItem {
    returns: "ReturnValues" optional Shaped<ReturnValue>,
    operator: "ConditionalOperator" optional Shaped<ConditionalOperator>,
    table_name: "TableName" required Shaped<TableArn>,
    item: "Item" required Attributes,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    metrics: "ReturnItemCollectionMetrics" optional Shaped<ReturnItemCollectionMetrics>,
    expected: "Expected" optional Map<ExpectedAttributeValue>,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
}}

structure! { DeleteItem {
    returns: "ReturnValues" optional Shaped<ReturnValue>,
    operator: "ConditionalOperator" optional Shaped<ConditionalOperator>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    metrics: "ReturnItemCollectionMetrics" optional Shaped<ReturnItemCollectionMetrics>,
    table_name: "TableName" required Shaped<TableArn>,
    key: "Key" required Attributes,
    expected: "Expected" optional Map<ExpectedAttributeValue>,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
}}

structure! { UpdateItem {
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    table_name: "TableName" required Shaped<TableArn>,
    returns: "ReturnValues" optional Shaped<ReturnValue>,
    operator: "ConditionalOperator" optional Shaped<ConditionalOperator>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
    metrics: "ReturnItemCollectionMetrics" optional Shaped<ReturnItemCollectionMetrics>,
    key: "Key" required Attributes,
    updates: "AttributeUpdates" optional Map<AttributeValueUpdate>,
    expected: "Expected" optional Map<ExpectedAttributeValue>,
    update: "UpdateExpression" optional Text,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
}}

structure! { ExpectedAttributeValue {
    value: "Value" optional Value,
    exists: "Exists" optional Boolean,
    operator: "ComparisonOperator" optional Shaped<ComparisonOperator>,
    list: "AttributeValueList" optional List<Value>,
}}

structure! { AttributeValueUpdate {
    value: "Value" optional Value,
    action: "Action" optional Shaped<AttributeAction>,
}}

structure! { Condition {
    list: "AttributeValueList" optional List<Value>,
    operator: "ComparisonOperator" required Shaped<ComparisonOperator>,
}}

structure! { GetItem {
    table_name: "TableName" required Shaped<TableArn>,
    key: "Key" required Attributes,
    attributes: "AttributesToGet" optional Shaped<AttributeNameList>,
    consistent: "ConsistentRead" optional Boolean,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    projection: "ProjectionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
}}

structure! { BatchGetItem {
    items: "RequestItems" required Shaped<BatchGetRequestMap>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
}}

structure! { KeysAndAttributes {
    keys: "Keys" required Shaped<KeyList>,
    attributes: "AttributesToGet" optional Shaped<AttributeNameList>,
    consistent: "ConsistentRead" optional Boolean,
    projection: "ProjectionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
}}

structure! { BatchWriteItem {
    items: "RequestItems" required Shaped<BatchWriteItemRequestMap>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    metrics: "ReturnItemCollectionMetrics" optional Shaped<ReturnItemCollectionMetrics>,
}}

structure! { WriteRequest {
    put: "PutRequest" optional PutRequest,
    delete: "DeleteRequest" optional DeleteRequest,
}}

structure! { PutRequest {
    item: "Item" required Attributes,
}}

structure! { DeleteRequest {
    key: "Key" required Attributes,
}}

structure! { TransactWriteItems {
    token: "ClientRequestToken" optional Shaped<ClientRequestToken>,
    items: "TransactItems" required Shaped<TransactWriteItemList>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    metrics: "ReturnItemCollectionMetrics" optional Shaped<ReturnItemCollectionMetrics>,
}}

structure! { TransactWriteItem {
    check: "ConditionCheck" optional ConditionCheck,
    put: "Put" optional Put,
    delete: "Delete" optional Delete,
    update: "Update" optional Update,
}}

structure! { ConditionCheck {
    key: "Key" required Attributes,
    table_name: "TableName" required Shaped<TableArn>,
    condition: "ConditionExpression" required Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { Put {
    item: "Item" required Attributes,
    table_name: "TableName" required Shaped<TableArn>,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { Delete {
    key: "Key" required Attributes,
    table_name: "TableName" required Shaped<TableArn>,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { Update {
    key: "Key" required Attributes,
    update: "UpdateExpression" required Text,
    table_name: "TableName" required Shaped<TableArn>,
    condition: "ConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { TransactGetItems {
    items: "TransactItems" required Shaped<TransactGetItemList>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
}}

structure! { TransactGetItem {
    get: "Get" required Get,
}}

structure! { Get {
    key: "Key" required Attributes,
    table_name: "TableName" required Shaped<TableArn>,
    projection: "ProjectionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
}}

structure! { Query {
    select: "Select" optional Shaped<Select>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    table_name: "TableName" required Shaped<TableArn>,
    operator: "ConditionalOperator" optional Shaped<ConditionalOperator>,
    key_conditions: "KeyConditions" optional Map<Condition>,
    query_filter: "QueryFilter" optional Map<Condition>,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
    index: "IndexName" optional Shaped<IndexName>,
    attributes: "AttributesToGet" optional Shaped<AttributeNameList>,
    consistent: "ConsistentRead" optional Boolean,
    forward: "ScanIndexForward" optional Boolean,
    start: "ExclusiveStartKey" optional Attributes,
    projection: "ProjectionExpression" optional Text,
    filter: "FilterExpression" optional Text,
    key_condition: "KeyConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
}}

structure! { Scan {
    select: "Select" optional Shaped<Select>,
    segments: "TotalSegments" optional Shaped<ScanTotalSegments>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    table_name: "TableName" required Shaped<TableArn>,
    operator: "ConditionalOperator" optional Shaped<ConditionalOperator>,
    scan_filter: "ScanFilter" optional Map<Condition>,
    segment: "Segment" optional Shaped<ScanSegment>,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
    index: "IndexName" optional Shaped<IndexName>,
    attributes: "AttributesToGet" optional Shaped<AttributeNameList>,
    start: "ExclusiveStartKey" optional Attributes,
    projection: "ProjectionExpression" optional Text,
    filter: "FilterExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
    consistent: "ConsistentRead" optional Boolean,
}}

// ---- statements

structure! { ExecuteStatement {
    statement: "Statement" required Shaped<PartiQLStatement>,
    parameters: "Parameters" optional Shaped<PreparedStatementParameters>,
    consistent: "ConsistentRead" optional Boolean,
    next: "NextToken" optional Shaped<PartiQLNextToken>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { BatchExecuteStatement {
    statements: "Statements" required Shaped<PartiQLBatchRequest>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
}}

structure! { BatchStatementRequest {
    statement: "Statement" required Shaped<PartiQLStatement>,
    parameters: "Parameters" optional Shaped<PreparedStatementParameters>,
    consistent: "ConsistentRead" optional Boolean,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

structure! { ExecuteTransaction {
    statements: "TransactStatements" required Shaped<ParameterizedStatements>,
    token: "ClientRequestToken" optional Shaped<ClientRequestToken>,
    return_capacity: "ReturnConsumedCapacity" optional Shaped<ReturnConsumedCapacity>,
}}

structure! { ParameterizedStatement {
    statement: "Statement" required Shaped<PartiQLStatement>,
    parameters: "Parameters" optional Shaped<PreparedStatementParameters>,
    shows_rejected: "ReturnValuesOnConditionCheckFailure" optional Shaped<ReturnValuesOnConditionCheckFailure>,
}}

// ---- streams

structure! { ListStreams {
    table_name: "TableName" optional Shaped<TableName>,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
    start: "ExclusiveStartStreamArn" optional Shaped<StreamArn>,
}}

structure! { DescribeStream {
    stream: "StreamArn" required Shaped<StreamArn>,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
    start: "ExclusiveStartShardId" optional Shaped<ShardId>,
    filter: "ShardFilter" optional ShardFilter,
}}

structure! { ShardFilter {
    kind: "Type" optional Shaped<ShardFilterType>,
    shard: "ShardId" optional Shaped<ShardId>,
}}

structure! { GetShardIterator {
    stream: "StreamArn" required Shaped<StreamArn>,
    shard: "ShardId" required Shaped<ShardId>,
    kind: "ShardIteratorType" required Shaped<ShardIteratorType>,
    sequence_number: "SequenceNumber" optional Shaped<SequenceNumber>,
    timestamp: "Timestamp" optional Timestamp,
}}

structure! { GetRecords {
    iterator: "ShardIterator" required Shaped<ShardIterator>,
    wants_end: "WatertableConfirmEnd" optional Boolean,
    limit: "Limit" optional Shaped<PositiveIntegerObject>,
}}

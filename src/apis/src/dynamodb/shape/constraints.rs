//! The constrained shapes of the supported operations, as in AWS's service models (`dynamodb`, `2012-08-10`, and
//! `streams.dynamodb`). The words of an enumeration have the order in which DynamoDB's messages list them.

use super::{Shaped, shapes};
use crate::dynamodb::{
    json::{Attributes, Integer, List, Long, Map, Text, Value},
    requests::{
        BatchStatementRequest, KeySchemaElement, KeysAndAttributes, ParameterizedStatement, TransactGetItem,
        TransactWriteItem, WriteRequest,
    },
    vector_indexes::SearchSchemaElement,
};

const NO_MAX: usize = usize::MAX;
const INTEGER_MAX: i64 = i32::MAX as i64;

shapes! {
    // tables
    TableName:               Text, Name(3, 255);
    TableArn:                Text, Table();
    BillingMode:             Text, OneOf(&["PROVISIONED", "PAY_PER_REQUEST"]);
    KeySchema:               List<KeySchemaElement>, Length(1, NO_MAX);
    KeySchemaAttributeName:  Text, Length(1, 255);
    KeyType:                 Text, OneOf(&["HASH", "RANGE"]);
    ListTablesInputLimit:    Integer, Range(1, 100);
    NonKeyAttributeName:     Text, Length(1, 255);
    NonKeyAttributeNameList: List<Shaped<NonKeyAttributeName>>, Length(1, 20);
    PositiveLongObject:      Long, Range(1, i64::MAX);
    ProjectionType:          Text, OneOf(&["ALL", "INCLUDE", "KEYS_ONLY"]);
    ScalarAttributeType:     Text, OneOf(&["B", "N", "S"]);
    StreamViewType:          Text, OneOf(&["NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES", "KEYS_ONLY"]);
    TimeToLiveAttributeName: Text, Length(1, 255);
    // vectors
    AttributeName:           Text, Length(0, 65_535);
    SearchSchema:            List<SearchSchemaElement>, Length(1, NO_MAX);
    SearchSchemaElementType: Text, OneOf(&["HASH", "INLINE_FILTER"]);
    SearchVectorList:        List<Value>, Length(1, 4096);
    VectorDistanceFunction:  Text, OneOf(&["DOT_PRODUCT", "COSINE", "EUCLIDEAN"]);
    TableClass:              Text, OneOf(&["STANDARD", "STANDARD_INFREQUENT_ACCESS"]);

    // backups, exports and imports
    BackupArn:               Text, Length(37, 1024);
    BackupName:              Text, Name(3, 255);
    BackupTypeFilter:        Text, OneOf(&["USER", "SYSTEM", "AWS_BACKUP", "ALL"]);
    BackupsInputLimit:       Integer, Range(1, 100);
    CsvDelimiter:            Text, OneOf(&[",", ";", ":", "|", "\t", " "]);
    CsvHeaderList:           List<Text>, Length(1, 255);
    ExportFormat:            Text, OneOf(&["DYNAMODB_JSON", "ION"]);
    ExportType:              Text, OneOf(&["FULL_EXPORT", "INCREMENTAL_EXPORT"]);
    ExportViewType:          Text, OneOf(&["NEW_IMAGE", "NEW_AND_OLD_IMAGES"]);
    InputCompressionType:    Text, OneOf(&["GZIP", "ZSTD", "NONE"]);
    InputFormat:             Text, OneOf(&["DYNAMODB_JSON", "ION", "CSV"]);
    JobArn:                  Text, Length(37, 1024);
    JobsLimit:               Integer, Range(1, 25);
    RecoveryPeriodInDays:    Integer, Range(1, 35);
    S3Bucket:                Text, Name(1, 255);
    S3Prefix:                Text, Length(0, 1024);
    S3SseKmsKeyId:           Text, Length(1, 2048);
    InsightsLimit:           Integer, Range(0, 100);
    GlobalTablesLimit:       Integer, Range(1, INTEGER_MAX);
    S3SseAlgorithm:          Text, OneOf(&["AES256", "KMS"]);

    // tags and policies
    PolicyRevisionId:        Text, Length(1, 255);
    ResourceArnString:       Text, Length(1, 1283);
    TagKeyString:            Text, Length(1, 128);
    TagValueString:          Text, Length(0, 256);

    // items
    AttributeNameList:       List<Text>, Length(1, NO_MAX);
    BatchGetRequestMap:      Map<KeysAndAttributes>, Length(1, 100);
    BatchWriteItemRequestMap: Map<Shaped<WriteRequests>>, Length(1, 25);
    ClientRequestToken:      Text, Length(1, 36);
    ComparisonOperator:      Text, OneOf(&["IN", "NULL", "BETWEEN", "LT", "NOT_CONTAINS", "EQ", "GT", "NOT_NULL", "NE",
                                           "LE", "BEGINS_WITH", "GE", "CONTAINS"]);
    ConditionalOperator:     Text, OneOf(&["OR", "AND"]);
    AttributeAction:         Text, OneOf(&["ADD", "DELETE", "PUT"]);
    IndexName:               Text, Name(3, 255);
    KeyList:                 List<Attributes>, Length(1, 100);
    PositiveIntegerObject:   Integer, Range(1, INTEGER_MAX);
    ReturnConsumedCapacity:  Text, OneOf(&["INDEXES", "TOTAL", "NONE"]);
    ReturnItemCollectionMetrics: Text, OneOf(&["SIZE", "NONE"]);
    ReturnValue:             Text, OneOf(&["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"]);
    ReturnValuesOnConditionCheckFailure: Text, OneOf(&["ALL_OLD", "NONE"]);
    ScanSegment:             Integer, Range(0, 999_999);
    ScanTotalSegments:       Integer, Range(1, 1_000_000);
    Select:                  Text, OneOf(&["SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES",
                                           "ALL_PROJECTED_ATTRIBUTES"]);
    TransactGetItemList:     List<TransactGetItem>, Length(1, 100);
    TransactWriteItemList:   List<TransactWriteItem>, Length(1, 100);
    WriteRequests:           List<WriteRequest>, Length(0, 25); // an empty list has a message of its own

    // statements
    ParameterizedStatements:     List<ParameterizedStatement>, Length(1, 100);
    PartiQLBatchRequest:         List<BatchStatementRequest>, Length(1, 25);
    PartiQLNextToken:            Text, Length(1, 32_768);
    PartiQLStatement:            Text, Length(1, 8192);
    PreparedStatementParameters: List<Value>, Length(1, NO_MAX);

    // streams
    SequenceNumber:          Text, Length(21, 40);
    ShardFilterType:         Text, OneOf(&["CHILD_SHARDS"]);
    ShardId:                 Text, Length(28, 65);
    ShardIterator:           Text, Length(1, 2048);
    ShardIteratorType:       Text, OneOf(&["TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER",
                                           "AT_TIMESTAMP"]);
    StreamArn:               Text, Length(37, 1024);
}

//! The errors of a request's expressions, with DynamoDB's texts.
//!
//! All are *invalid*: the caller's fault, a `ValidationException` in the protocol, found before anything is read.
//! `Display` is the complete message. The texts are DynamoDB's as observed; comments mark the few that are ours.

use std::fmt;

use crate::model;

use super::syntax::Kind;

/// An error in the expressions of a request or in their placeholders. Kind: *invalid*.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An expression that cannot be parsed or bound.
    #[error("Invalid {}: {fault}", .kind.parameter())]
    Expression {
        /// Which expression.
        kind: Kind,
        /// What is wrong with it.
        fault: Fault,
    },
    /// An error in one of the placeholder maps.
    #[error("{map} {fault}")]
    Map {
        /// Which map.
        map: Map,
        /// What is wrong with it.
        fault: MapFault,
    },
    /// Both placeholder maps together are larger than `PLACEHOLDERS_BYTES_MAX`.
    #[error("Combined size of ExpressionAttributeNames and ExpressionAttributeValues exceeds max size")]
    MapsTooLarge,
    /// Placeholders that no expression of the request uses.
    #[error("Value provided in {map} unused in expressions: keys: {{{}}}", .keys.join(", "))]
    Unused {
        /// Which map has them.
        map: Map,
        /// The unused placeholders, ordered by their bytes.
        keys: Vec<String>,
    },
    /// A path into a key attribute, whose values have no parts.
    #[error(
        "Key attributes must be scalars; list random access '[]' and map lookup '.' are not allowed: Key: {name}"
    )]
    PathIntoKey {
        /// The key attribute.
        name: String,
    },
    /// A key condition that a query cannot use.
    #[error(transparent)]
    KeyCondition(#[from] KeyConditionFault),
    /// A query filter on a key attribute.
    #[error("Filter Expression can only contain non-primary key attributes: Primary key attribute: {name}")]
    FilterOnKey {
        /// The key attribute.
        name: String,
    },
    /// An update of a key attribute.
    #[error(
        "One or more parameter values were invalid: Cannot update attribute {name}. This attribute is part of the key"
    )]
    UpdateOfKey {
        /// The key attribute.
        name: String,
    },
}

/// What is wrong with an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// An expression of only white space.
    #[error("The expression can not be empty;")]
    Empty,
    /// Longer than `EXPRESSION_BYTES_MAX`.
    #[error("Expression size has exceeded the maximum allowed size;{}", .bytes.map(|bytes| format!(" expression size: {bytes}")).unwrap_or_default())]
    TooLarge {
        /// Its length; DynamoDB does not tell that of an update.
        bytes: Option<usize>,
    },
    /// A token that does not belong where it is.
    #[error("Syntax error; token: \"{token}\", near: \"{near}\"")]
    Syntax {
        /// The token; `<EOF>` for the end.
        token: String,
        /// The text from the token before it to the token after it.
        near: String,
    },
    /// More operators than `OPERATORS_MAX`.
    #[error("The expression contains too many operators; operator count: {count}")]
    TooManyOperators {
        /// The count at which counting stopped.
        count: usize,
    },
    /// More than `DEPTH_MAX` nested operands. The text is ours.
    #[error("The expression is nested too deeply; nesting levels: {levels}")]
    TooDeep {
        /// The level at which reading stopped.
        levels: usize,
    },
    /// Redundant parentheses: two pairs around the same content.
    #[error("The expression has redundant parentheses;")]
    RedundantParentheses,
    /// An unknown function; case matters.
    #[error("Invalid function name; function: {name}")]
    UnknownFunction {
        /// Its name.
        name: String,
    },
    /// A function in a place where it is not allowed.
    #[error("The function is not allowed to be used this way in an expression; function: {name}")]
    MisusedFunction {
        /// Its name.
        name: &'static str,
    },
    /// A reserved word as an attribute name; it needs a `#name` placeholder.
    #[error("Attribute name is a reserved keyword; reserved keyword: {word}")]
    ReservedWord {
        /// The name, as written.
        word: String,
    },
    /// A path of more than `PATH_LEVELS_MAX` levels.
    #[error("The document path has too many nesting levels; nesting levels: {levels}")]
    PathTooDeep {
        /// Its number of levels, including the attribute.
        levels: usize,
    },
    /// A list index above `LIST_INDEX_MAX`.
    #[error("List index is not within the allowable range; index: [{index}]")]
    IndexOutOfRange {
        /// The index, as written.
        index: String,
    },
    /// Two clauses of the same kind in an update.
    #[error("The \"{clause}\" section can only be used once in an update expression;")]
    RepeatedClause {
        /// Its keyword.
        clause: &'static str,
    },
    /// A `#name` that the request does not define.
    #[error("An expression attribute name used in the document path is not defined; attribute name: {key}")]
    NameUndefined {
        /// The placeholder.
        key: String,
    },
    /// A `:value` that the request does not define.
    #[error("An expression attribute value used in expression is not defined; attribute value: {key}")]
    ValueUndefined {
        /// The placeholder.
        key: String,
    },
    /// A function with too few or too many arguments.
    #[error(
        "Incorrect number of operands for operator or function; operator or function: {function}, number of operands: {count}"
    )]
    OperandCount {
        /// The function.
        function: &'static str,
        /// The number of arguments given.
        count: usize,
    },
    /// An `IN` with more operands than `IN_OPERANDS_MAX`.
    #[error("The IN operator is provided with too many operands; number of operands: {count}")]
    TooManyInOperands {
        /// The number of operands, including the one before `IN`.
        count: usize,
    },
    /// Two operands that are the same path.
    #[error(
        "The first operand must be distinct from the remaining operands for this operator or function; operator: {operator}, first operand: {path}"
    )]
    OperandsNotDistinct {
        /// The comparator or function.
        operator: &'static str,
        /// The path, as a list such as `[a, b, [0]]`.
        path: String,
    },
    /// An operand that is not a path, where a path is required.
    #[error("Operator or function requires a document path; operator or function: {function}")]
    PathRequired {
        /// The function.
        function: &'static str,
    },
    /// A value of a type that the operator or function does not take.
    #[error(
        "Incorrect operand type for operator or function; operator or function: {operator}, operand type: {type_name}"
    )]
    OperandType {
        /// The operator or function.
        operator: &'static str,
        /// The type.
        type_name: &'static str,
    },
    /// A value of a type that `ADD` or `DELETE` does not take.
    #[error("Incorrect operand type for operator or function; operator: {action}, operand type: {type_name}")]
    ActionOperandType {
        /// `ADD` or `DELETE`.
        action: &'static str,
        /// The type as a word, such as `STRING`.
        type_name: &'static str,
    },
    /// An `attribute_type` that names an unknown type.
    #[error("Invalid attribute type name found; type: {name}, valid types: {{S,SS,N,NS,B,BS,BOOL,NULL,L,M}}")]
    UnknownType {
        /// The name given.
        name: String,
    },
    /// A `BETWEEN` whose bounds have different types.
    #[error(
        "The BETWEEN operator requires same data type for lower and upper bounds; lower bound operand: AttributeValue: {{{low}}}, upper bound operand: AttributeValue: {{{high}}}"
    )]
    BoundsTypes {
        /// The lower bound, as `type:value`.
        low: String,
        /// The upper bound.
        high: String,
    },
    /// A `BETWEEN` whose lower bound is above its upper bound.
    #[error(
        "The BETWEEN operator requires upper bound to be greater than or equal to lower bound; lower bound operand: AttributeValue: {{{low}}}, upper bound operand: AttributeValue: {{{high}}}"
    )]
    BoundsOrder {
        /// The lower bound, as `type:value`.
        low: String,
        /// The upper bound.
        high: String,
    },
    /// Two paths that are equal, or one of which contains the other.
    #[error(
        "Two document paths overlap with each other; must remove or rewrite one of these paths; path one: {one}, path two: {two}"
    )]
    PathsOverlap {
        /// The path that comes first in the request, as a list.
        one: String,
        /// The other path.
        two: String,
    },
    /// Two paths that cannot be in the same item: one treats a value as a map, the other treats it as a list.
    #[error(
        "Two document paths conflict with each other; must remove or rewrite one of these paths; path one: {one}, path two: {two}"
    )]
    PathsConflict {
        /// The path that comes first in the request, as a list.
        one: String,
        /// The other path.
        two: String,
    },
}

/// A map of placeholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Map {
    /// `ExpressionAttributeNames`
    Names,
    /// `ExpressionAttributeValues`
    Values,
}

impl fmt::Display for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Names => "ExpressionAttributeNames",
            Self::Values => "ExpressionAttributeValues",
        })
    }
}

/// What is wrong with a map of placeholders.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapFault {
    /// The request has the map, but no expression that can use it.
    #[error("can only be specified when using expressions")]
    Unneeded,
    /// It has no entries.
    #[error("must not be empty")]
    Empty,
    /// An empty placeholder.
    #[error("contains invalid key: The expression attribute map contains an empty key;")]
    KeyEmpty,
    /// A placeholder longer than `PLACEHOLDER_BYTES_MAX`.
    #[error(
        "contains invalid key: The expression attribute map contains a key that is too long; size of key: {bytes}"
    )]
    KeyTooLong {
        /// Its length.
        bytes: usize,
    },
    /// A placeholder without its `#` or `:`, or with characters other than letters, digits and underscores.
    #[error("contains invalid key: Syntax error; key: \"{key}\"")]
    Key {
        /// The placeholder.
        key: String,
    },
    /// An invalid name or value.
    #[error("contains invalid value: {source} for key {key}")]
    Value {
        /// Its placeholder.
        key: String,
        /// What is wrong with it.
        source: model::Error,
    },
    /// The map is larger than `PLACEHOLDERS_BYTES_MAX`.
    #[error("exceeds max size")]
    TooLarge,
}

/// Why a query cannot use a key condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyConditionFault {
    /// An operator or function that key conditions do not allow. DynamoDB does not name it.
    #[error("Invalid KeyConditionExpression: Invalid operator used in KeyConditionExpression")]
    Operator {
        /// The operator or function.
        operator: &'static str,
    },
    /// A function as an operand.
    #[error("Invalid KeyConditionExpression: KeyConditionExpressions cannot contain nested operations")]
    NestedOperation,
    /// A path into an attribute, such as `a.b`.
    #[error(
        "Invalid KeyConditionExpression: KeyConditionExpressions cannot have conditions on nested attributes"
    )]
    NestedAttribute,
    /// An operand other than an attribute in first place: `:value BETWEEN ...` or `begins_with(:value, ...)`.
    #[error(
        "Invalid KeyConditionExpression: Invalid condition in KeyConditionExpression: {operator} operator must have the key attribute as its first operand"
    )]
    FirstOperand {
        /// The operator or function.
        operator: &'static str,
    },
    /// Two attributes compared with each other.
    #[error(
        "Invalid KeyConditionExpression: Invalid condition in KeyConditionExpression: Multiple attribute names used in one condition"
    )]
    SeveralAttributes,
    /// Two values compared with each other.
    #[error(
        "Invalid KeyConditionExpression: Invalid condition in KeyConditionExpression: No key attribute specified"
    )]
    NoAttribute,
    /// Two conditions on one attribute.
    #[error(
        "Invalid KeyConditionExpression: KeyConditionExpressions must only contain one condition per key"
    )]
    Repeated,
    /// Conditions on more attributes than the key has.
    #[error(
        "The number of query conditions ({conditions}) exceeds the number of key attributes defined in the schema ({keys})"
    )]
    Count {
        /// The number of conditions.
        conditions: usize,
        /// The number of key attributes.
        keys: usize,
    },
    /// No condition on the partition key, or a second one that is not on the sort key.
    #[error("Query condition missed key schema element: {name}")]
    Missing {
        /// The key attribute without condition.
        name: String,
    },
    /// An attribute of an index's partition key without `=`.
    #[error("HASH key attributes {name} must have equality conditions specified in the query")]
    PartitionWithoutEqual {
        /// The attribute.
        name: String,
    },
    /// A condition on an attribute of an index's sort key, although others before it have no `=`.
    #[error(
        "RANGE key attributes {names} must have equality conditions specified in the query because a condition is present on key attribute {because_of}"
    )]
    SortWithoutEqual {
        /// The attributes without `=`.
        names: String,
        /// The attribute with a condition.
        because_of: String,
    },
    /// A condition other than `=` on the partition key.
    #[error("Query key condition not supported")]
    Unsupported,
    /// A value of another type than the key attribute's.
    #[error("One or more parameter values were invalid: Condition parameter type does not match schema type")]
    Type,
}

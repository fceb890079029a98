//! Errors of the data types: `Error` for invalid input of the caller, `Corrupt` for stored bytes that do not decode.

/// An invalid value, name, key or item. Kind: *invalid*; the caller must send something else.
///
/// `Display` is DynamoDB's exact and complete message, as recorded from AWS. In some
/// operations the protocol adds a prefix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An invalid table name.
    #[error(
        "1 validation error detected: Value '{text}' at 'tableName' failed to satisfy constraint: Member must {demand}"
    )]
    TableName {
        /// The name as sent.
        text: String,
        /// What a name must do.
        demand: &'static str,
    },
    /// An empty attribute name.
    #[error("Empty attribute name")]
    AttributeNameEmpty,
    /// An attribute name longer than `ATTRIBUTE_NAME_BYTES_MAX`.
    #[error("Attribute name is too large, must be less than 65536 bytes")]
    AttributeNameTooLong,
    /// Text that is not a number.
    #[error("The parameter cannot be converted to a numeric value: {text}")]
    NotANumber {
        /// The text as sent.
        text: String,
    },
    /// A number with more than 38 significant digits.
    #[error("Attempting to store more than 38 significant digits in a Number")]
    NumberTooPrecise,
    /// Magnitude above 9.99..E+125, or an arithmetic result that needs more than 38 digits.
    #[error("Number overflow. Attempting to store a number with magnitude larger than supported range")]
    NumberOverflow,
    /// Like `NumberOverflow`, with an exponent at the end of 32 bits or beyond: older texts differ.
    #[error("{}", Self::NumberOverflow)]
    NumberExponent {
        /// The text as sent.
        text: String,
    },
    /// Magnitude below 1E-130.
    #[error("Number underflow. Attempting to store a number with magnitude smaller than supported range")]
    NumberUnderflow,
    /// A set without members.
    #[error("One or more parameter values were invalid: {}", match *.type_name {
        "SS" => "An string set  may not be empty",
        "NS" => "An number set  may not be empty",
        _ => "Binary sets should not be empty",
    })]
    SetEmpty {
        /// `SS`, `NS` or `BS`.
        type_name: &'static str,
    },
    /// A set with two equal members.
    #[error("One or more parameter values were invalid: Input collection {}contains duplicates.", match *.type_name {
        "NS" => String::new(),
        "BS" => format!("[{ordered}]of type BS "),
        _ => format!("[{ordered}] "),
    })]
    SetDuplicates {
        /// `SS`, `NS` or `BS`.
        type_name: &'static str,
        /// The members (binary in base64) in quotes: those before the first repeated one in order, then the others.
        ordered: String,
        /// The members as sent.
        sent: String,
    },
    /// A null value whose flag is false.
    #[error(
        "One or more parameter values were invalid: Null attribute value types must have the value of true"
    )]
    NullFalse,
    /// A missing value, null in JSON.
    #[error("The supplied Item contains a null AttributeValue{}", .name.as_ref().map(|name| format!(": {name} is null")).unwrap_or_default())]
    ValueNull {
        /// The attribute; absent in a list.
        name: Option<String>,
    },
    /// A value without a type.
    #[error("Supplied AttributeValue is empty, must contain exactly one of the supported datatypes")]
    ValueEmpty,
    /// A value with more than one type.
    #[error(
        "Supplied AttributeValue has more than one datatypes set, must contain exactly one of the supported datatypes"
    )]
    ValueAmbiguous,
    /// An item whose bytes are not a protobuf message. The text is ours: JSON has no such error.
    #[error("The item is not a well-formed protobuf message: {what}")]
    Malformed {
        /// What was wrong, as a noun phrase.
        what: &'static str,
    },
    /// An item, or an attribute's value, nested deeper than `NESTING_MAX`.
    #[error(
        "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond supported limit"
    )]
    NestingTooDeep,
    /// A value nested deeper than any request may be.
    #[error("{}", Self::NestingTooDeep)]
    NestingUnreadable,
    /// An item larger than `ITEM_BYTES_MAX`.
    #[error("Item size has exceeded the maximum allowed size")]
    ItemTooLarge,
    /// An item that a secondary index cannot take: DynamoDB's text.
    #[error("{0}")]
    Index(String),
    /// An item without one of its key attributes.
    #[error("One or more parameter values were invalid: Missing the key {name} in the item")]
    KeyMissing {
        /// The key attribute.
        name: String,
    },
    /// An item whose key attribute has a type other than the schema's.
    #[error(
        "One or more parameter values were invalid: Type mismatch for key {name} expected: {expected} actual: {actual}"
    )]
    KeyType {
        /// The key attribute.
        name: String,
        /// The schema's type.
        expected: &'static str,
        /// The type in the item.
        actual: &'static str,
    },
    /// A key attribute that is an empty string or binary.
    #[error(
        "One or more parameter values are not valid. The AttributeValue for a key attribute cannot contain an empty {kind} value. Key: {name}"
    )]
    KeyEmpty {
        /// The key attribute.
        name: String,
        /// `string` or `binary`.
        kind: &'static str,
    },
    /// A partition key value longer than `PARTITION_KEY_BYTES_MAX`. The missing space in the message is DynamoDB's.
    #[error(
        "One or more parameter values were invalid: Size of hashkey has exceeded the maximum size limit of2048 bytes"
    )]
    PartitionKeyTooLong,
    /// A sort key value longer than `SORT_KEY_BYTES_MAX`.
    #[error(
        "One or more parameter values were invalid: Aggregated size of all range keys has exceeded the size limit of 1024 bytes"
    )]
    SortKeyTooLong,
    /// A `Key` whose attributes or types differ from the schema's.
    #[error("The provided key element does not match the schema")]
    KeyMismatch,
}

impl Error {
    /// The message in DynamoDB's older wording, which BatchWriteItem still uses.
    pub fn older_text(&self) -> String {
        if let Self::NotANumber { text } = self
            && text.is_empty()
        {
            "The parameter cannot be converted to a numeric value".to_owned()
        } else if let Self::NumberExponent { text } = self {
            // The service computed with 32 bits: the largest exponent wrapped, larger ones did not parse.
            let is_in_range =
                text.rsplit(['e', 'E']).next().is_some_and(|digits| digits.parse::<i32>().is_ok());
            if is_in_range { Self::NumberUnderflow } else { Self::NotANumber { text: text.clone() } }
                .to_string()
        } else if let Self::SetDuplicates { type_name, sent, .. } = self {
            if *type_name == "NS" {
                return "Input collection contains duplicates".to_owned();
            }
            Self::SetDuplicates { type_name, ordered: sent.clone(), sent: String::new() }.to_string()
        } else {
            self.to_string()
        }
    }

    /// Whether DynamoDB's current validation cannot read such a value at all. It then reports the fault without its
    /// usual envelope.
    pub fn is_unreadable(&self) -> bool {
        matches!(
            self,
            Self::ValueNull { .. } | Self::ValueEmpty | Self::ValueAmbiguous | Self::NestingUnreadable
        )
    }
}

/// Stored bytes that do not decode: the disk is damaged, or a newer version wrote them. Kind: *fatal* if the bytes come
/// from our own log or items; the caller adds which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored bytes do not decode at offset {offset}: {what}")]
pub struct Corrupt {
    /// What was wrong, as a noun phrase.
    pub what: &'static str,
    /// Offset in bytes from the start of the decoder's input.
    pub offset: usize,
}

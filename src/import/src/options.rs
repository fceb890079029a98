//! What a file cannot say itself.

use std::{collections::BTreeMap, fmt, str::FromStr};

pub use encoding_rs::Encoding;

use watertable_core::model::{KeySchema, KeyType, TableName};

const MIB: usize = 1024 * 1024;
/// Most cells in a row. Excel has 16,384 columns.
pub const CELLS_MAX: usize = 20_000;

/// How to read files.
#[derive(Clone, Debug)]
pub struct Options {
    /// The table. Of a file with several tables or sheets, it selects the one of that name.
    pub table: TableName,
    /// Its key; `None` if the file may tell it.
    pub key: Option<KeySchema>,
    /// The types of its indexes' key attributes.
    pub index_keys: BTreeMap<String, KeyType>,
    /// The attributes of its vector indexes, each with its number of dimensions.
    pub vectors: BTreeMap<String, u32>,
    /// Whether JSON must have DynamoDB's types.
    pub is_typed: bool,
    /// Types of columns, by name.
    pub types: BTreeMap<String, ColumnType>,
    /// The names of the types that the items of the table have, for the attributes that have only one.
    pub present_types: BTreeMap<String, &'static str>,
    /// Whether a file may be cut off in its last row, or be only some pages of a response.
    pub allows_partial: bool,
    /// Names of columns, by their numbers from 0. An empty name leaves the column out.
    pub names: BTreeMap<usize, String>,
    /// The names of all columns, for a sheet that has no header. Empty: the sheet has one.
    pub header: Vec<String>,
    /// What separates fields; `None`: detect it.
    pub delimiter: Option<u8>,
    /// The decimal mark; `None`: detect it.
    pub decimal: Option<Decimal>,
    /// The encoding of text without a byte order mark; `None`: UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// The sheet of a workbook, by name or by number from 1.
    pub sheet: Option<String>,
    /// Texts that stand for an empty cell.
    pub missing: Vec<String>,
    /// Whether quotation marks are ordinary characters in CSV.
    pub no_quotes: bool,
    /// Whether spaces around a value belong to it.
    pub keep_spaces: bool,
    /// Whether a row with only one cell is an item, and no note or heading.
    pub lone_keys: bool,
    /// Whether a row that looks like the totals of the rows above is an item.
    pub keep_totals: bool,
    /// How much memory and work reading may take.
    pub limits: Limits,
}

impl Options {
    /// Options that detect everything.
    pub fn new(table: TableName, key: Option<KeySchema>) -> Self {
        Self {
            table,
            key,
            index_keys: BTreeMap::new(),
            vectors: BTreeMap::new(),
            is_typed: false,
            types: BTreeMap::new(),
            present_types: BTreeMap::new(),
            allows_partial: false,
            names: BTreeMap::new(),
            header: Vec::new(),
            delimiter: None,
            decimal: None,
            encoding: None,
            sheet: None,
            missing: Vec::new(),
            no_quotes: false,
            keep_spaces: false,
            lone_keys: false,
            keep_totals: false,
            limits: Limits::COMMAND,
        }
    }

    /// Whether a column is read as text for the table's sake. Text takes every cell as it is. Any other type of the table would
    /// change some, so the file must show that type by itself.
    pub fn is_text_in_table(&self, name: &str) -> bool {
        self.present_types.get(name) == Some(&ColumnType::TEXT.name())
    }
}

/// Bounds on memory and work. `docs/import-export.md` states them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest text of one item or row.
    pub entry_bytes: usize,
    /// Most memory for what cannot be read piece by piece: a workbook's shared strings and styles.
    pub resident_bytes: usize,
    /// A compressed file may unpack to this many bytes, plus `unpacked_ratio` times its size.
    pub unpacked_bytes: usize,
    /// See `unpacked_bytes`.
    pub unpacked_ratio: u64,
}

impl Limits {
    /// For a command on the user's own machine. An item of 400 KB can take 14 MB as indented JSON.
    pub(crate) const COMMAND: Self = Self {
        entry_bytes: 16 * MIB,
        resident_bytes: 96 * MIB,
        unpacked_bytes: 512 * MIB,
        unpacked_ratio: 250,
    };
    /// For a file in a request.
    pub const UPLOAD: Self =
        Self { entry_bytes: 4 * MIB, resident_bytes: 24 * MIB, unpacked_bytes: 50 * MIB, unpacked_ratio: 0 };
}

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// A string, a number, or binary data in base64.
    Scalar(KeyType),
    /// `true` or `false`.
    Bool,
    /// Any value, in plain JSON.
    Json,
    /// A list or map where a cell has DynamoDB's typed JSON, as AWS's console writes it; text elsewhere.
    Typed,
    /// A set of these: `{ "a", "b" }`, or a list in JSON.
    Set(KeyType),
    /// `true` or `null`, for the value NULL.
    Null,
}

impl ColumnType {
    pub(super) const TEXT: Self = Self::Scalar(KeyType::S);
    pub(super) const NUMBER: Self = Self::Scalar(KeyType::N);

    const ALL: [Self; 10] = [
        Self::TEXT,
        Self::NUMBER,
        Self::Scalar(KeyType::B),
        Self::Bool,
        Self::Json,
        Self::Typed,
        Self::Set(KeyType::S),
        Self::Set(KeyType::N),
        Self::Set(KeyType::B),
        Self::Null,
    ];

    /// Its name in `--type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Scalar(kind) => kind.type_name(),
            Self::Bool => "BOOL",
            Self::Json => "JSON",
            Self::Typed => "TYPED",
            Self::Set(KeyType::S) => "SS",
            Self::Set(KeyType::N) => "NS",
            Self::Set(KeyType::B) => "BS",
            Self::Null => "NULL",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The flag that gives a column this type, as it is typed in a shell.
    pub(super) fn flag(self, column: &str) -> String {
        let argument = format!("{column}:{}", self.name());
        format!("--type {}", shlex::try_quote(&argument).unwrap_or_default())
    }
}

/// The mark between a number's integer part and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decimal {
    /// `1,234.5`
    Point,
    /// `1.234,5`
    Comma,
}

impl FromStr for Decimal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "." | "point" | "dot" => Ok(Self::Point),
            "," | "comma" => Ok(Self::Comma),
            _ => Err("the decimal mark is `point` or `comma`".to_owned()),
        }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if *self == Self::Point { "point" } else { "comma" })
    }
}

/// Parses "zip:S".
pub fn parse_column(text: &str) -> Result<(String, ColumnType), String> {
    let (name, kind) = text.rsplit_once(':').unwrap_or_default();
    let kind = ColumnType::named(kind)
        .ok_or("say NAME:S, NAME:N, NAME:B, NAME:BOOL, NAME:JSON or NAME:TYPED; or SS, NS, BS or NULL")?;
    Ok((name.to_owned(), kind))
}

/// Parses "3=city". Returns the number from 0.
pub fn parse_column_name(text: &str) -> Result<(usize, String), String> {
    let parsed = text.split_once('=').and_then(|(number, name)| Some((number.parse::<usize>().ok()?, name)));
    let (number, name) = parsed
        .filter(|(number, _)| (1..=CELLS_MAX).contains(number))
        .ok_or("say NUMBER=NAME, such as 3=city; 3= leaves the column out")?;
    Ok((number - 1, name.to_owned()))
}

/// Parses a delimiter: the character, or its name.
pub fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        b"comma" => Ok(b','),
        b"semicolon" => Ok(b';'),
        b"pipe" => Ok(b'|'),
        b"space" => Ok(b' '),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("a delimiter is one ASCII character, or comma, semicolon, tab, pipe or space".to_owned()),
    }
}

/// Parses the name of an encoding. Source: WHATWG Encoding Standard, "Names and labels".
pub fn parse_encoding(text: &str) -> Result<&'static Encoding, String> {
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    // Python's spellings: latin-1, utf_16, utf-16-le.
    let spellings = [text.replace('_', "-"), text.replace(['-', '_'], ""), text.replace("16-", "16")];
    find(text).or_else(|| spellings.iter().find_map(|label| find(label))).ok_or_else(|| {
        "unknown encoding; examples are utf-8, utf-16, windows-1252, macintosh, shift_jis, gbk".into()
    })
}

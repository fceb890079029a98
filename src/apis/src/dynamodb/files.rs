//! `WatertableConsole.ReadFile`: the console's import. It is in this protocol because its response has items.

use base64::{Engine, engine::general_purpose::STANDARD};
use watertable_core::model::{KeyType, TableName};
use watertable_engine::{guard::Guarded, node::Error, operations::files};
use watertable_import::{self as import, Options, Source};

use super::{
    items::{Response, respond},
    json::{Boolean, List, Long, Text},
    shape::{given, structure},
};

/// Most bytes of the request besides the file.
const SETTINGS_BYTES_MAX: usize = 64 * 1024;

// The settings are the flags of `load`. `TextColumns` repeats the member of the first page.
structure! { ReadFile {
    table_name: "TableName" required Text,
    name: "FileName" required Text,
    content: "Content" required Text,
    start: "Start" optional Long,
    types: "Types" optional List<Text>,
    delimiter: "Delimiter" optional Text,
    decimal: "Decimal" optional Text,
    encoding: "Encoding" optional Text,
    sheet: "Sheet" optional Text,
    missing: "Missing" optional List<Text>,
    no_quotes: "NoQuotes" optional Boolean,
    keep_spaces: "KeepSpaces" optional Boolean,
    last_wins: "LastWins" optional Boolean,
    partial: "Partial" optional Boolean,
    mixed_types: "MixedTypes" optional Boolean,
    text_columns: "TextColumns" optional List<Text>,
}}

pub(super) async fn read(caller: &Guarded, mut request: ReadFile) -> Response {
    let content = STANDARD.decode(given(request.content.take()).0);
    let content = content.map_err(|_| Error::Invalid("Content is not base64".to_owned()))?;
    let (name, start) =
        (given(request.name.take()).0, request.start.take().map_or(0, |start| start.0.max(0)));
    let allows = files::Allowances {
        last_wins: request.last_wins.take().is_some_and(|flag| flag.0),
        mixed_types: request.mixed_types.take().is_some_and(|flag| flag.0),
    };
    let options = options(request, name.len()).map_err(Error::Invalid)?;
    let page =
        files::read(caller, Source::of_bytes(&name, content.into()), options, allows, start as u64).await?;
    let write = async move {
        respond(|object| {
            object.objects("Columns", &page.columns, |object, column| {
                object.text("Name", &column.name);
                object.text("Type", column.kind.name());
                object.text("Reason", &column.reason);
                object.boolean("IsGuess", column.otherwise.is_some());
                Ok(())
            })?;
            object.texts("TextColumns", &page.text_columns);
            object.texts("Notices", &page.notices);
            object.unsigned("Items", page.items);
            object.unsigned("Deletions", page.deletions);
            object.unsigned("Replaced", page.duplicates.count());
            object.boolean("ReplacedIsEstimate", page.duplicates.is_estimate());
            page.next.inspect(|next| object.unsigned("Next", *next));
            object.objects("Requests", &page.changes, |object, change| {
                let (request, member) =
                    if change.is_deletion { ("DeleteRequest", "Key") } else { ("PutRequest", "Item") };
                object.object(request, |object| object.item(member, &change.item))
            })
        })
    };
    caller.aside(write).await?
}

fn options(request: ReadFile, name_bytes: usize) -> Result<Options, String> {
    let texts = |list: Option<List<Text>>| -> Vec<_> {
        list.into_iter().flat_map(|list| list.0).map(|text| text.0).collect()
    };
    let (types, missing) = (texts(request.types), texts(request.missing));
    let text_columns = texts(request.text_columns);
    if missing.len() > 100
        || text_columns.len() > import::CELLS_MAX
        || name_bytes + types.iter().chain(&missing).map(String::len).sum::<usize>() > SETTINGS_BYTES_MAX
    {
        return Err("the file's name or its settings are too long".to_owned());
    }
    let table = TableName::parse(&given(request.table_name).0).map_err(|error| error.to_string())?;
    Ok(Options {
        types: types.iter().map(|text| import::parse_column(text)).collect::<Result<_, _>>()?,
        delimiter: request.delimiter.map(|text| import::parse_delimiter(&text.0)).transpose()?,
        decimal: request.decimal.map(|text| text.0.parse()).transpose()?,
        encoding: request.encoding.map(|text| import::parse_encoding(&text.0)).transpose()?,
        sheet: request.sheet.map(|text| text.0),
        missing,
        no_quotes: request.no_quotes.is_some_and(|flag| flag.0),
        keep_spaces: request.keep_spaces.is_some_and(|flag| flag.0),
        allows_partial: request.partial.is_some_and(|flag| flag.0),
        present_types: text_columns.into_iter().map(|name| (name, KeyType::S.type_name())).collect(),
        ..Options::new(table, None)
    })
}

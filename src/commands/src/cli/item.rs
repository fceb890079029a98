//! `item`: reading and writing items.

use serde_json::json;
use watertable_client::{Client, ConsumedCapacity, ReadOptions, ReturnValues, WriteOptions, Written};
use watertable_core::model::{Item, TableName};

use super::flags::{CapacityFlag, FormFlag, capacity_json, tell_capacity};
use super::{
    Error, Global,
    json::Form,
    moment::{Moment, check_clock},
    output::{Output, print_line, print_lines},
    pages::{self, PageFlags, SegmentFlags},
    placeholders::{Expressions, Placeholders, SHORT, written_out},
    transact, vectors, version,
};

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Create an item, or replace an existing one completely.
    #[command(
        after_help = "Examples:\n  watertable item put airports '{\"iata\": \"TXL\", \"name\": \"Tegel\"}' \
        --if not-exists\n  watertable item put airports '{\"iata\": \"TXL\", \"open\": false}' --if '#o = :yes' \
        --name '#o=open' --value ':yes=true' --returns all-old"
    )]
    Put {
        /// The name of the table.
        table: TableName,
        /// The item, as JSON.
        item: String,
        #[command(flatten)]
        flags: WriteFlags,
        /// Which attributes to print.
        #[arg(long, value_enum, default_value_t)]
        returns: WholeReturns,
    },
    /// Read an item; exit with 1 if it does not exist.
    #[command(after_help = "Examples:\n  watertable item get airports '{\"iata\": \"TXL\"}'\n  \
        watertable item get airports '{\"iata\": \"TXL\"}' --projection 'runways, gates[0]'")]
    Get {
        /// The name of the table.
        table: TableName,
        /// The key of the item, as JSON.
        key: String,
        #[command(flatten)]
        flags: ReadFlags,
    },
    /// Change attributes of an item, or create it if it does not exist, and print it.
    #[command(
        after_help = "Examples:\n  watertable item update airports '{\"iata\": \"TXL\"}' --set open=false \
        --set 'closed=\"2020-11-08\"' --remove gates\n  watertable item update airports '{\"iata\": \"TXL\"}' \
        --set 'landings = landings + :one' --value ':one=1' --if exists\n  watertable item update airports \
        '{\"iata\": \"TXL\"}' --update 'ADD landings :one REMOVE gates[0]' --value ':one=1' --returns updated-new"
    )]
    Update {
        /// The name of the table.
        table: TableName,
        /// The key of the item, as JSON.
        key: String,
        /// Set a path to a JSON value or to the result of an expression; repeatable.
        #[arg(long, value_name = "PATH=VALUE", conflicts_with = "update")]
        set: Vec<String>,
        /// Remove a path; repeatable.
        #[arg(long, value_name = "PATH", conflicts_with = "update")]
        remove: Vec<String>,
        /// Changes as one update expression, with SET, REMOVE, ADD and DELETE.
        #[arg(long, value_name = "EXPRESSION")]
        update: Option<String>,
        #[command(flatten)]
        flags: WriteFlags,
        /// Which attributes to print.
        #[arg(long, value_enum, default_value_t)]
        returns: Returns,
    },
    /// Delete an item; succeeds even if it does not exist, unless `--if` requires it.
    #[command(
        after_help = "Examples:\n  watertable item delete airports '{\"iata\": \"TXL\"}' --if exists\n  watertable \
        item delete airports '{\"iata\": \"TXL\"}' --if 'landings < :few' --value ':few=10' --show-rejected"
    )]
    Delete {
        /// The name of the table.
        table: TableName,
        /// The key of the item, as JSON.
        key: String,
        #[command(flatten)]
        flags: WriteFlags,
        /// Which attributes to print.
        #[arg(long, value_enum, default_value_t)]
        returns: WholeReturns,
    },
    /// Write or read several items together: all or nothing.
    #[command(
        after_help = "Examples:\n  watertable item transact 'update accounts {\"id\": \"anna\"} ADD euros :minus if euros >= :ten' \
        'update accounts {\"id\": \"ben\"} ADD euros :ten' --value ':minus=-10' --value ':ten=10'\n  watertable item \
        transact 'get accounts {\"id\": \"anna\"}' 'get accounts {\"id\": \"ben\"}'"
    )]
    Transact(transact::Arguments),
    /// Print the items of one partition key, of a table or an index, ordered by sort key.
    #[command(
        after_help = "Examples:\n  watertable item query flights --key 'iata = :from AND begins_with(departs, :day)' \
        --value ':from=\"BER\"' --value ':day=\"2026-05-01\"' --filter 'seats > :some' --value ':some=0'\n  \
        watertable item query flights --key 'iata = :from' --value ':from=\"BER\"' --reverse --limit 1\n  \
        watertable item query orders --index by-customer --key 'customer = :who' --value ':who=\"Ada\"'"
    )]
    Query {
        /// The name of the table.
        table: TableName,
        /// Key condition: the partition key with '=', and at most one condition on the sort key.
        #[arg(long, value_name = "EXPRESSION")]
        key: String,
        /// Print the largest sort key first.
        #[arg(long)]
        reverse: bool,
        #[command(flatten)]
        flags: PageFlags,
    },
    /// Print the items of a table or an index, or of one segment of it.
    #[command(
        after_help = "Examples:\n  watertable item scan airports --limit 10\n  watertable item scan airports \
        --filter 'runways > :two' --value ':two=2' --select count\n  watertable item scan airports --segment 0 \
        --segments 4 --output json"
    )]
    Scan {
        /// The name of the table.
        table: TableName,
        #[command(flatten)]
        segment: SegmentFlags,
        #[command(flatten)]
        flags: PageFlags,
    },
    /// Print the items of a vector index that are nearest to a vector, with their scores.
    #[command(after_help = "Examples:
  watertable item search docs --index by-text '[0.1, 0.7, -0.2]' --top 3
  watertable item search docs --index by-text '[0.1, 0.7, -0.2]' --filter 'tenant = :who' --value ':who=\"Ada\"'")]
    Search(vectors::Search),
}

/// The options of all writes.
#[derive(Debug, clap::Args)]
pub(super) struct WriteFlags {
    /// Write only if this condition holds: an expression, 'exists' or 'not-exists'.
    ///
    /// It is checked against the item before the write. If it does not hold, the command exits with 1.
    #[arg(long = "if", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// If the condition does not hold, print the existing item.
    #[arg(long, requires = "condition")]
    show_rejected: bool,
    #[command(flatten)]
    placeholders: Placeholders,
    #[command(flatten)]
    capacity: CapacityFlag,
    #[command(flatten)]
    form: FormFlag,
}

/// The options for reading one item.
#[derive(Debug, clap::Args)]
pub(super) struct ReadFlags {
    /// Attributes to print: paths, separated by commas.
    #[arg(long, value_name = "EXPRESSION")]
    projection: Option<String>,
    /// Send the default read of AWS's SDKs. If the table has local reads, any replica serves it.
    #[arg(long)]
    eventual: bool,
    /// Read the item as it was at a time like 2026-01-31T12:00:00Z, or an age like 5m, from the table's stream.
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with_all = ["projection", "eventual", "capacity"])]
    at: Option<Moment>,
    #[command(flatten)]
    placeholders: Placeholders,
    #[command(flatten)]
    capacity: CapacityFlag,
    #[command(flatten)]
    form: FormFlag,
}

/// Which attributes a put or a deletion prints.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(super) enum WholeReturns {
    /// Nothing.
    #[default]
    None,
    /// The whole item before the write.
    AllOld,
}

/// Which attributes an update prints.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(super) enum Returns {
    /// Nothing.
    None,
    /// The whole item before the write.
    AllOld,
    /// The whole item after the write.
    #[default]
    AllNew,
    /// The updated attributes before the write.
    UpdatedOld,
    /// The updated attributes after the write.
    UpdatedNew,
}

impl From<WholeReturns> for ReturnValues {
    fn from(returns: WholeReturns) -> Self {
        match returns {
            WholeReturns::None => Self::Unspecified,
            WholeReturns::AllOld => Self::AllOld,
        }
    }
}

impl From<Returns> for ReturnValues {
    fn from(returns: Returns) -> Self {
        match returns {
            Returns::None => Self::Unspecified,
            Returns::AllOld => Self::AllOld,
            Returns::AllNew => Self::AllNew,
            Returns::UpdatedOld => Self::UpdatedOld,
            Returns::UpdatedNew => Self::UpdatedNew,
        }
    }
}

pub(super) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let client = global.client()?;
    let output = global.output;
    match command {
        Command::Put { table, item, flags, returns } => {
            let item = flags.form.form().parse(&item)?;
            let expressions = flags.expressions(false)?;
            let options = flags.options(&client, &table, &expressions, returns.into()).await?;
            flags.show(output, client.put_item(&table, &item, options).await)
        }
        Command::Get { table, key, flags } => get(output, &client, &table, &key, &flags).await,
        Command::Update { table, key, set, remove, update, flags, returns } => {
            let form = flags.form.form();
            let key = form.parse(&key)?;
            let used = update.is_some() || !set.is_empty() || !remove.is_empty();
            let expressions = flags.expressions(used)?;
            let update = match update {
                Some(text) => Some(expressions.of(text)),
                None => expressions.update(form, &set, &remove)?,
            };
            let options = flags.options(&client, &table, &expressions, returns.into()).await?;
            flags.show(output, client.update_item(&table, &key, update, options).await)
        }
        Command::Delete { table, key, flags, returns } => {
            let key = flags.form.form().parse(&key)?;
            let expressions = flags.expressions(false)?;
            let options = flags.options(&client, &table, &expressions, returns.into()).await?;
            flags.show(output, client.delete_item(&table, &key, options).await)
        }
        Command::Search(arguments) => vectors::search(output, &client, arguments).await,
        Command::Transact(arguments) => transact::run(global, arguments).await,
        Command::Query { table, key, reverse, flags } => {
            pages::query(output, &client, &table, &key, reverse, &flags).await
        }
        Command::Scan { table, segment, flags } => {
            pages::scan(output, &client, &table, &segment, &flags).await
        }
    }
}

async fn get(
    output: Output,
    client: &Client,
    table: &TableName,
    key: &str,
    flags: &ReadFlags,
) -> Result<(), Error> {
    let form = flags.form.form();
    let expressions = flags.placeholders.read(form, flags.projection.is_some())?;
    if let Some(at) = flags.at {
        let key = form.parse(key)?;
        check_clock(client, at.is_relative).await?;
        let item = version::at(output, client, table, &key, at.ms).await?;
        show(output, form, "item", item.clone(), None)?;
        return item.map(drop).ok_or_else(|| Error::Negative(format!("table {table} had no such item then")));
    }
    let options = ReadOptions {
        consistent: !flags.eventual,
        projection: flags.projection.as_ref().map(|text| expressions.of(text)),
        capacity: flags.capacity.asked(),
    };
    let got = client.get_item_with(table, &form.parse(key)?, options).await?;
    let found = got.item.is_some();
    show(output, form, "item", got.item, got.capacity)?;
    if found { Ok(()) } else { Err(Error::Negative(format!("table {table} has no such item"))) }
}

impl WriteFlags {
    /// Parses the placeholders. `used`: whether the command has an expression besides the condition.
    fn expressions(&self, used: bool) -> Result<Expressions, Error> {
        let condition = self.condition.as_deref();
        let used = used || condition.is_some_and(|text| !SHORT.contains(&text));
        self.placeholders.read(self.form.form(), used)
    }

    async fn options(
        &self,
        client: &Client,
        table: &TableName,
        expressions: &Expressions,
        return_values: ReturnValues,
    ) -> Result<WriteOptions, Error> {
        let condition = match self.condition.as_deref() {
            None => None,
            Some(text) => Some(written_out(client, table, expressions.of(text)).await?),
        };
        let (show_rejected, capacity) = (self.show_rejected, self.capacity.asked());
        Ok(WriteOptions { condition, return_values, show_rejected, capacity })
    }

    fn show(&self, output: Output, written: Result<Written, watertable_client::Error>) -> Result<(), Error> {
        let form = self.form.form();
        match written {
            Ok(written) => show(output, form, "attributes", written.attributes, written.capacity),
            Err(error) => {
                if let Some(item) = error.item() {
                    show(output, form, "item", Some(item.clone()), None)?;
                }
                Err(error.into())
            }
        }
    }
}

/// Prints an item as JSON; formatted for people unless the output is JSON.
fn show(
    output: Output,
    form: Form,
    name: &str,
    item: Option<Item>,
    capacity: Option<ConsumedCapacity>,
) -> Result<(), Error> {
    let item = item.map(|item| form.write(&item));
    if let (Output::Json, Some(capacity)) = (output, &capacity) {
        let document = json!({ name: item, "consumedCapacity": capacity_json(capacity) });
        return Ok(print_line(&document.to_string())?);
    }
    if let Some(item) = item {
        print_lines(&if output == Output::Json { item.to_string() } else { format!("{item:#}") })?;
    }
    if let Some(capacity) = &capacity {
        tell_capacity(capacity);
    }
    Ok(())
}

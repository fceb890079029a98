//! `export`: writes all items of a table in the format of AWS's export to S3, which `load` and ImportTable read.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};
use futures::future::LocalBoxFuture;
use serde_json::json;
use tokio::time::Instant;
use watertable_client::{Client, Scan, Table};
use watertable_core::model::TableName;

use super::{
    Error, Global,
    escape::Escaping,
    flags::TableFlag,
    json::Form,
    output::{Output, counted, progress},
};

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable export airports airports.json.gz
  watertable export airports --plain | jq .name")]
pub struct Arguments {
    /// The name of the table.
    table: TableName,
    /// The file, or - for standard output. If its name ends in .gz, it is packed with gzip. An existing one is replaced.
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    _table_flag: TableFlag,
    /// Write plain JSON, for other programs: sets become lists, and binary data becomes text.
    #[arg(long)]
    plain: bool,
}

struct Export {
    client: Client,
    table: Table,
    is_plain: bool,
    output: Output,
}

/// Exports a table, and prints a summary.
pub fn run(global: Global, arguments: Arguments) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { export(&global, arguments).await })
}

async fn export(global: &Global, Arguments { file, table, plain, .. }: Arguments) -> Result<(), Error> {
    let extension = file.extension().and_then(|text| text.to_str());
    if let Some(other @ ("zst" | "csv")) = extension {
        return Err(Error::Invalid(format!(
            "export does not write {other}: name the file .json or .json.gz"
        )));
    }
    let (client, started) = (global.client()?, Instant::now());
    let export = Export {
        table: client.describe_table(&table).await?,
        client,
        is_plain: plain,
        output: global.output,
    };
    if file == Path::new("-") {
        let mut out = io::stdout().lock();
        // A pipe may end at a terminal.
        let is_file = File::from(out.as_fd().try_clone_to_owned()?).metadata()?.is_file();
        let out: &mut dyn Write = if is_file { &mut out } else { &mut Escaping(out) };
        return export.write(out).await.map(drop);
    }
    if file.exists() && !file.is_file() {
        return Err(Error::Invalid(format!(
            "{} is not a regular file; - means standard output",
            file.display()
        )));
    }
    // The file gets its name only when it is complete.
    let partial = file.with_added_extension(format!("{}.partial", std::process::id()));
    let mode = file.metadata().map_or(0o666, |replaced| replaced.mode());
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&partial)
        .map_err(Error::of_file(&file))?;
    let written = export.to_file(created, extension == Some("gz")).await;
    let items =
        written.and_then(|items| Ok(fs::rename(&partial, &file).map(|()| items)?)).map_err(|error| {
            let _ = fs::remove_file(&partial); // the first error matters more
            if let Error::Output(source) = error { Error::of_file(&file)(source) } else { error }
        })?;
    let seconds = started.elapsed().as_secs_f64();
    let rate = items as f64 / seconds;
    global.output.print(
        json!({ "tableName": table.as_str(), "items": items, "seconds": seconds, "itemsPerSecond": rate }),
        &format!(
            "{} into {} in {seconds:.2} s ({rate:.0} items/s)",
            counted(items as u64, "item"),
            file.display()
        ),
    )
}

impl Export {
    async fn to_file(&self, mut file: File, is_packed: bool) -> Result<usize, Error> {
        let items = if is_packed {
            let mut packer = GzEncoder::new(&mut file, Compression::fast());
            let items = self.write(&mut packer).await?;
            packer.finish()?;
            items
        } else {
            self.write(&mut file).await?
        };
        file.sync_all()?;
        Ok(items)
    }

    /// Writes all items; returns their number.
    async fn write(&self, out: &mut dyn Write) -> Result<usize, Error> {
        // A scan goes through the hashes of the keys in order, so the last key shows how far it has come.
        let bar = progress(self.output, u32::MAX.into(), "{bar:24} {percent} %  {eta} left  {msg}");
        let (mut out, mut items, mut start) = (BufWriter::with_capacity(256 * 1024, out), 0, None);
        let (before, after) = if self.is_plain { ("", "\n") } else { ("{\"Item\":", "}\n") };
        loop {
            let page = self
                .client
                .scan(&self.table.name, Scan { start, consistent: true, ..Scan::default() })
                .await?;
            for item in &page.items {
                write!(out, "{before}{}{after}", Form::of(!self.is_plain).write(item))?;
            }
            items += page.items.len();
            let Some(next) = page.next else { break };
            bar.set_position(self.table.key.key_of_key(&next).map_or(0, |key| key.hash() >> 32));
            bar.set_message(format!("{items} items, {:.0}/s", items as f64 / bar.elapsed().as_secs_f64()));
            start = Some(next);
        }
        bar.finish_and_clear();
        out.flush()?;
        Ok(items)
    }
}

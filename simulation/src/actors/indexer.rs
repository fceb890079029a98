//! Creates tables with secondary indexes, adds global indexes to tables in use, and deletes some.

use std::collections::BTreeSet;

use watertable_client::NewTable;
use watertable_core::{
    catalog::{Command, IndexCapacity, IndexCommand, NewIndex, Options},
    model::{IndexSchema, KeyAttribute, KeySchema, KeyType, Projected, StreamViewType, limits::RETENTION_MS},
};
use watertable_engine::node::Error;

use super::{Cast, writer::Writer};
use crate::{
    actors::stage::{Shared, now, table_name},
    history::{EPOCH_MS, name},
    plan::{Attribute, Held, IndexPlan, TablePlan, View},
};

fn new_index(name: String, plan: IndexPlan, table: &KeySchema) -> NewIndex {
    let by = match plan.by {
        Attribute::N => "n",
        Attribute::W => "w",
    };
    let by = KeyAttribute { name: self::name(by), kind: KeyType::N };
    let (partition, sort) = match plan.is_local {
        true => (table.partition.clone(), vec![by]),
        false => (by, Vec::new()),
    };
    let projected = match plan.held {
        Held::Nothing => Projected::KeysOnly,
        Held::W => Projected::Include(BTreeSet::from([self::name("w")])),
        Held::Everything => Projected::All,
    };
    let schema = IndexSchema { table: table.clone(), partition: vec![partition], sort, projected };
    NewIndex { name, schema, is_local: plan.is_local, throughput: None, capacity: IndexCapacity::default() }
}

/// The name of an index that a table is created with.
fn first_name(number: usize) -> String {
    format!("first-{number}")
}

fn view_type(view: View) -> StreamViewType {
    match view {
        View::KeysOnly => StreamViewType::KeysOnly,
        View::NewImage => StreamViewType::NewImage,
        View::OldImage => StreamViewType::OldImage,
        View::NewAndOldImages => StreamViewType::NewAndOldImages,
    }
}

/// Creates a table with indexes. Errors: it may not exist.
pub async fn create_table(shared: &Shared, table: &NewTable, plan: &TablePlan) -> Result<(), Error> {
    let new = |(number, plan): (usize, &IndexPlan)| new_index(first_name(number), *plan, &table.key);
    let command = Command::CreateTable {
        name: table.name.clone(),
        key_schema: table.key.clone(),
        partitions: table.partitions,
        stream: plan.view.map(view_type),
        retention_ms: if table.retention_ms == 0 { RETENTION_MS } else { table.retention_ms },
        options: Options::default(),
        now_ms: EPOCH_MS + now() / 1_000,
    };
    let indexes = plan.indexes.iter().enumerate().map(new).collect();
    let command = IndexCommand::CreateTable { table: Box::new(command), indexes };
    match shared.command(Command::Index(command)).await {
        Err(Error::InUse(_)) => Ok(()), // it exists, created by an earlier attempt
        done => done,
    }
}

/// Adds global indexes to a table, and deletes some. An attempt may fail: then the table has one index more or less.
pub async fn change_indexes(cast: Cast, batches: u32, pace_ms: u64) {
    const MOST: usize = 2;
    let (table, number) = (table_name(cast.table), cast.table);
    let key = cast.shared.history(|history| history.tables[number].schema.clone());
    let first = cast.shared.plan().tables[number].indexes.iter().enumerate();
    let mut names: Vec<String> =
        first.filter(|(_, plan)| !plan.is_local).map(|(number, _)| first_name(number)).collect();
    let mut count = 0;
    let mut writer = Writer::new(cast, 0);
    for _ in 0..batches {
        if writer.cast.goes_on() && !writer.cast.shared.is_lull() {
            writer.batch().await;
        }
    }
    let mut cast = writer.cast;
    cast.pause(pace_ms).await;
    while cast.goes_on() {
        let deletes = names.len() >= MOST || (!names.is_empty() && cast.random.percent(30));
        let command = if deletes {
            let name = names.swap_remove(cast.random.below(names.len() as u64) as usize);
            IndexCommand::Delete { table: table.clone(), name }
        } else {
            count += 1;
            let name = format!("late-{count}");
            names.push(name.clone());
            let index = Box::new(new_index(name, IndexPlan::global(&mut cast.random), &key));
            IndexCommand::Create { table: table.clone(), index }
        };
        tracing::debug!(?command, "the indexes change");
        match cast.shared.command(Command::Index(command)).await {
            Ok(()) if deletes => cast.shared.history(|history| history.indexes_deleted += 1),
            Ok(()) => cast.shared.history(|history| history.indexes_added += 1),
            Err(error) => tracing::debug!(%error, "the indexes may not have changed"),
        }
        cast.pause(pace_ms).await;
    }
}

//! Secondary indexes: creating, describing and deleting them.

use std::time::Duration;

use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, Projected, TableName};
use watertable_wire::rpc::wire::v1;

use super::{
    Client, IndexKind, IndexStatus, Table,
    call::Target,
    error::Error,
    method::Method,
    table::{attribute_from_wire, attribute_to_wire},
    tables::described,
};

/// A secondary index: finds the items of a table by other attributes than its key. It has an entry for each item that has
/// all attributes of the index's key.
///
/// ```
/// # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
/// use watertable::client::Index;
/// use watertable::model::{AttributeName, KeyAttribute, KeySchema, KeyType, Projected, TableName};
///
/// let name = TableName::parse("by-customer")?;
/// let partition = KeyAttribute { name: AttributeName::parse("customer")?, kind: KeyType::S };
/// let sort = Some(KeyAttribute { name: AttributeName::parse("created")?, kind: KeyType::N });
/// let of_whole_items = Index::global(name, KeySchema { partition, sort });
/// let of_keys = Index { projected: Projected::KeysOnly, ..of_whole_items };
/// # Ok::<(), watertable::model::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// Its name.
    pub name: TableName,
    /// Where its entries are: beside the items, or in partitions of their own.
    pub kind: IndexKind,
    /// Its partition key: one to four attributes. Of a local index it is the table's, and may be left out of a new one.
    pub partition: Vec<KeyAttribute>,
    /// Its sort key: up to four attributes, in a local index one.
    pub sort: Vec<KeyAttribute>,
    /// What its entries contain besides the keys of the index and of the table.
    pub projected: Projected,
}

/// An index of a table, and how it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableIndex {
    /// The index.
    pub index: Index,
    /// Whether it can be read.
    pub status: IndexStatus,
    /// While it is being created: how much of the table is copied, in percent, if known.
    pub copied_percent: Option<u32>,
    /// The number of its entries, if known (see `Client::describe_indexes`); may be slightly out of date.
    pub items: Option<u64>,
    /// Their size in bytes, likewise.
    pub bytes: Option<u64>,
}

impl Index {
    /// A global index of whole items.
    pub fn global(name: TableName, key: KeySchema) -> Self {
        let (partition, sort) = (vec![key.partition], key.sort.into_iter().collect());
        Self { name, kind: IndexKind::Global, partition, sort, projected: Projected::All }
    }

    /// A local index of whole items: orders those with the same partition key by another attribute than the table does. It
    /// can only be created together with its table.
    pub fn local(name: TableName, sort: KeyAttribute) -> Self {
        let (partition, sort) = (Vec::new(), vec![sort]);
        Self { name, kind: IndexKind::Local, partition, sort, projected: Projected::All }
    }

    pub(super) fn to_wire(&self) -> v1::Index {
        let (kind, names) = projection_to_wire(&self.projected);
        v1::Index {
            index_name: self.name.to_string(),
            kind: self.kind.into(),
            partition_key: self.partition.iter().map(attribute_to_wire).collect(),
            sort_key: self.sort.iter().map(attribute_to_wire).collect(),
            projection_type: kind.into(),
            non_key_attributes: names,
        }
    }

    fn from_wire(index: v1::Index) -> Result<Self, Error> {
        let projected = projection_from_wire(index.projection_type(), &index.non_key_attributes)?;
        let kind = index.kind();
        let read =
            |keys: Vec<v1::KeyAttribute>| keys.into_iter().map(attribute_from_wire).collect::<Result<_, _>>();
        Ok(Self {
            name: TableName::parse(&index.index_name).map_err(Error::malformed)?,
            kind,
            partition: read(index.partition_key)?,
            sort: read(index.sort_key)?,
            projected,
        })
    }
}

pub(super) fn projection_to_wire(projected: &Projected) -> (v1::ProjectionType, Vec<String>) {
    match projected {
        Projected::All => (v1::ProjectionType::All, Vec::new()),
        Projected::KeysOnly => (v1::ProjectionType::KeysOnly, Vec::new()),
        Projected::Include(names) => {
            (v1::ProjectionType::Include, names.iter().map(ToString::to_string).collect())
        }
    }
}

pub(super) fn projection_from_wire(kind: v1::ProjectionType, names: &[String]) -> Result<Projected, Error> {
    Ok(match kind {
        v1::ProjectionType::All | v1::ProjectionType::Unspecified => Projected::All,
        v1::ProjectionType::KeysOnly => Projected::KeysOnly,
        v1::ProjectionType::Include => {
            let names = names.iter().map(|name| AttributeName::parse(name));
            Projected::Include(names.collect::<Result<_, _>>().map_err(Error::malformed)?)
        }
    })
}

impl TableIndex {
    pub(super) fn from_wire(described: v1::IndexDescription) -> Result<Self, Error> {
        let status = described.status();
        let index = described.index.ok_or_else(|| Error::malformed("an index without definition"))?;
        Ok(Self {
            index: Index::from_wire(index)?,
            status,
            copied_percent: described.copied_percent,
            items: described.item_count,
            bytes: described.size_bytes,
        })
    }
}

impl Table {
    /// The index with this name.
    pub fn index(&self, name: &TableName) -> Option<&TableIndex> {
        self.indexes.iter().find(|known| known.index.name == *name)
    }
}

impl Client {
    /// Adds a global index to a table. It can be read once `wait_index` returns.
    ///
    /// ```no_run
    /// # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
    /// # async fn example(client: watertable::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use watertable::client::{Expression, Index, Query};
    /// use watertable::model::{AttributeName, AttributeValue, KeyAttribute, KeySchema, KeyType, TableName};
    ///
    /// let (orders, by_customer) = (TableName::parse("orders")?, TableName::parse("by-customer")?);
    /// let customer = AttributeName::parse("customer")?;
    /// let partition = KeyAttribute { name: customer.clone(), kind: KeyType::S };
    /// let index = Index::global(by_customer.clone(), KeySchema { partition, sort: None });
    /// client.create_index(&orders, &index).await?;
    /// client.wait_index(&orders, &by_customer, Duration::from_secs(60)).await?;
    ///
    /// let key = Expression::partition(&customer, AttributeValue::S("Ada".into()));
    /// let page = client.query(&orders, Query { key, index: Some(by_customer), ..Query::default() }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_index(&self, table: &TableName, index: &Index) -> Result<Table, Error> {
        let request = v1::CreateIndexRequest {
            table_name: table.to_string(),
            index: Some(index.to_wire()),
            vector_index: None,
        };
        let answer: v1::CreateIndexResponse = self.call(Method::CREATE_INDEX, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Describes the indexes of a table with their sizes, and with how much of the table is copied into new ones.
    /// Takes longer than `describe_table`, which leaves that out.
    pub async fn describe_indexes(&self, table: &TableName) -> Result<Vec<TableIndex>, Error> {
        Ok(self.measure_table(table).await?.indexes)
    }

    /// Describes a table like `describe_table`, with the sizes and the progress of its indexes and vector indexes.
    pub async fn measure_table(&self, table: &TableName) -> Result<Table, Error> {
        let request = v1::DescribeTableRequest { table_name: table.to_string(), measure_indexes: true };
        let answer: v1::DescribeTableResponse =
            self.call(Method::DESCRIBE_TABLE, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Deletes a global index or a vector index.
    pub async fn delete_index(&self, table: &TableName, index: &TableName) -> Result<Table, Error> {
        let request = v1::DeleteIndexRequest { table_name: table.to_string(), index_name: index.to_string() };
        let answer: v1::DeleteIndexResponse = self.call(Method::DELETE_INDEX, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Waits until an index or a vector index can be read. Errors: `Unavailable` after `timeout`.
    pub async fn wait_index(
        &self,
        table: &TableName,
        index: &TableName,
        timeout: Duration,
    ) -> Result<Table, Error> {
        self.wait(timeout, format!("index {index} of table {table} did not become active"), async || {
            let table = self.describe_table(table).await?;
            let status = table.index(index).map(|known| known.status);
            let status = status.or_else(|| table.vector_index(index).map(|known| known.status));
            Ok((status == Some(IndexStatus::Active)).then_some(table))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use watertable_core::model::KeyType;

    #[test]
    fn indexes_survive_the_wire() {
        let name = |text: &str| AttributeName::parse(text).expect("a name");
        let key = |text, kind| KeyAttribute { name: name(text), kind };
        let table = KeySchema { partition: key("id", KeyType::S), sort: Some(key("at", KeyType::N)) };
        let by_city = TableName::parse("by-city").expect("a name");
        let local = Index::local(by_city.clone(), key("city", KeyType::B));
        let global = Index::global(by_city, table);
        let keys = Index { projected: Projected::KeysOnly, ..global.clone() };
        let some = Index { projected: Projected::Include([name("b"), name("a")].into()), ..global.clone() };
        for index in [local, global, keys, some] {
            assert_eq!(Index::from_wire(index.to_wire()).expect("what was written"), index);
        }
    }
}

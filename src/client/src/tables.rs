//! Creating, describing, changing and deleting tables, and waiting for it to finish.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Request, metadata::AsciiMetadataValue};
use watertable_core::{
    backoff::Backoff,
    model::{AttributeName, TableName},
};
use watertable_wire::rpc::{CLUSTER_HEADER, NO_CLUSTER, is_of_tls, wire::v1};

use super::{
    Client, ClusterPlan, ClusterStatus, Index, NewTable, StreamViewType, Table, TableStatus, VectorIndex,
    call::{Reply, Target, cluster_of, result_of},
    error::{Error, Kind},
    method::Method,
    pool::Node,
    table::key_to_wire,
};

/// Pauses between two checks of a table.
const BACKOFF: Backoff = Backoff::from_millis(10, 250);

impl Client {
    /// Creates a table. It can be used once `wait_active` returns.
    pub async fn create_table(&self, table: &NewTable) -> Result<Table, Error> {
        self.create_table_with_vector_indexes(table, &[]).await
    }

    /// Creates a table that has vector indexes from the start.
    pub async fn create_table_with_vector_indexes(
        &self,
        table: &NewTable,
        vector_indexes: &[VectorIndex],
    ) -> Result<Table, Error> {
        let request = v1::CreateTableRequest {
            table_name: table.name.to_string(),
            key_schema: Some(key_to_wire(&table.key)),
            stream: table
                .stream
                .map(|view| v1::StreamSpecification { enabled: true, view_type: view.into() }),
            partitions: table.partitions,
            retention_ms: table.retention_ms,
            indexes: table.indexes.iter().map(Index::to_wire).collect(),
            record_writers: false,
            vector_indexes: vector_indexes.iter().map(VectorIndex::to_wire).collect(),
        };
        let answer: v1::CreateTableResponse = self.call(Method::CREATE_TABLE, Target::Any, &request).await?;
        let created = described(answer.table)?;
        if created.vector_indexes.len() < vector_indexes.len() {
            let name = &table.name;
            let message =
                format!("table {name} was created without its vector indexes: the node is too old for them");
            return Err(Error::local(Kind::Unknown, message));
        }
        Ok(created)
    }

    /// Describes a table. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn describe_table(&self, table: &TableName) -> Result<Table, Error> {
        let request = v1::DescribeTableRequest { table_name: table.to_string(), measure_indexes: false };
        let answer: v1::DescribeTableResponse =
            self.call(Method::DESCRIBE_TABLE, Target::Any, &request).await?;
        described(answer.table)
    }

    /// The names of all tables, in byte order.
    pub async fn list_tables(&self) -> Result<Vec<TableName>, Error> {
        let mut names = Vec::new();
        let mut request = v1::ListTablesRequest::default();
        loop {
            let answer: v1::ListTablesResponse =
                self.call(Method::LIST_TABLES, Target::Any, &request).await?;
            for name in &answer.table_names {
                names.push(TableName::parse(name).map_err(Error::malformed)?);
            }
            match answer.last_evaluated_table_name {
                Some(last) => request.exclusive_start_table_name = Some(last),
                None => return Ok(names),
            }
        }
    }

    /// Turns the stream of a table on, with this view type, or off (`None`). Done when `wait_active` returns.
    pub async fn update_stream(
        &self,
        table: &TableName,
        stream: Option<StreamViewType>,
    ) -> Result<Table, Error> {
        let specification = v1::StreamSpecification {
            enabled: stream.is_some(),
            view_type: stream.unwrap_or(StreamViewType::Unspecified).into(),
        };
        let change = v1::UpdateTableRequest { stream: Some(specification), ..Default::default() };
        self.update_table(table, change).await
    }

    /// Makes the items of a table expire, or no longer (`None`). `attribute`: has the time at which an item is deleted, a
    /// number: seconds since 1970.
    pub async fn update_time_to_live(
        &self,
        table: &TableName,
        attribute: Option<&AttributeName>,
    ) -> Result<Table, Error> {
        let specification = v1::TimeToLiveSpecification {
            enabled: attribute.is_some(),
            attribute_name: attribute.map(ToString::to_string).unwrap_or_default(),
        };
        let change = v1::UpdateTableRequest { time_to_live: Some(specification), ..Default::default() };
        self.update_table(table, change).await
    }

    /// Changes how long the records of a table's streams are kept, and says which of them are trimmed for that. With
    /// `dry_run`, it only says so.
    pub async fn update_retention(
        &self,
        table: &TableName,
        retention: Duration,
        dry_run: bool,
    ) -> Result<v1::RetentionChange, Error> {
        self.update_retention_and_backlog(table, retention, None, dry_run).await
    }

    /// The same, and how long the records are kept that a trigger or a consumer has not read; `None`: the default.
    pub async fn update_retention_and_backlog(
        &self,
        table: &TableName,
        retention: Duration,
        backlog: Option<Duration>,
        dry_run: bool,
    ) -> Result<v1::RetentionChange, Error> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let wanted = v1::RetentionSpecification {
            retention_ms: millis(retention),
            backlog_ms: backlog.map(millis),
            dry_run,
        };
        let request = v1::UpdateTableRequest {
            table_name: table.to_string(),
            retention: Some(wanted),
            ..Default::default()
        };
        let response: v1::UpdateTableResponse =
            self.call(Method::UPDATE_TABLE, Target::Any, &request).await?;
        response.retention_change.ok_or_else(|| Error::malformed("no change of the retention"))
    }

    /// Has the records of later changes say who made them, or no longer.
    pub async fn record_writers(&self, table: &TableName, is_on: bool) -> Result<Table, Error> {
        self.update_table(table, v1::UpdateTableRequest { record_writers: Some(is_on), ..Default::default() })
            .await
    }

    /// Has any replica serve the reads that are not consistent, or only the leaders again. Local reads save a hop and need no
    /// leader, but they can miss acknowledged writes of any age.
    pub async fn set_local_reads(&self, table: &TableName, is_on: bool) -> Result<Table, Error> {
        self.update_table(table, v1::UpdateTableRequest { local_reads: Some(is_on), ..Default::default() })
            .await
    }

    async fn update_table(&self, table: &TableName, change: v1::UpdateTableRequest) -> Result<Table, Error> {
        let request = v1::UpdateTableRequest { table_name: table.to_string(), ..change };
        let answer: v1::UpdateTableResponse = self.call(Method::UPDATE_TABLE, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Begins to split a table and its global indexes into this many partitions each; `None`: into twice as many. Returns
    /// how many the table will have. Done when it has them, and its `splits_pending` is 0.
    pub async fn split_table(&self, table: &TableName, partitions: Option<u32>) -> Result<u32, Error> {
        let request =
            v1::SplitTableRequest { table_name: table.to_string(), partitions: partitions.unwrap_or(0) };
        let answer: v1::SplitTableResponse = self.call(Method::SPLIT_TABLE, Target::Any, &request).await?;
        Ok(answer.partitions)
    }

    /// Deletes a table. Its name is free again once `wait_deleted` returns.
    pub async fn delete_table(&self, table: &TableName) -> Result<Table, Error> {
        let request = v1::DeleteTableRequest { table_name: table.to_string() };
        let answer: v1::DeleteTableResponse = self.call(Method::DELETE_TABLE, Target::Any, &request).await?;
        described(answer.table)
    }

    /// Waits until a table can be used. Errors: `Unavailable` after `timeout`.
    pub async fn wait_active(&self, table: &TableName, timeout: Duration) -> Result<Table, Error> {
        self.wait(timeout, format!("table {table} did not become active"), async || {
            match self.describe_table(table).await {
                Ok(description) => Ok((description.status == TableStatus::Active).then_some(description)),
                // A node that was down when the table was created may not know it yet.
                Err(error) if error.is_not_found() => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Waits until a table is gone. Errors: `Unavailable` after `timeout`.
    pub async fn wait_deleted(&self, table: &TableName, timeout: Duration) -> Result<(), Error> {
        self.wait(timeout, format!("table {table} is still being deleted"), async || {
            match self.describe_table(table).await {
                Ok(_) => Ok(None),
                Err(error) if error.is_not_found() => Ok(Some(())),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// The status of the cluster as one node knows it, including fresh answers of the other nodes.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let request = v1::GetClusterStatusRequest { fresh: true, ..Default::default() };
        self.call(Method::GET_CLUSTER_STATUS, Target::Any, &request).await
    }

    /// The moves of replicas and leaders that are under way or come next.
    pub async fn cluster_plan(&self) -> Result<ClusterPlan, Error> {
        self.call(Method::GET_PLAN, Target::Any, &v1::GetPlanRequest {}).await
    }

    /// Pauses the planner, or resumes it. While it is paused, nothing is balanced and no lost node is replaced.
    pub async fn set_planner_paused(&self, paused: bool) -> Result<(), Error> {
        let request = v1::UpdatePlannerRequest { paused: Some(paused), ..Default::default() };
        self.call(Method::UPDATE_PLANNER, Target::Any, &request).await
    }

    /// Sets whether partitions split and shards roll over by themselves.
    pub async fn set_automatic_splits(&self, on: bool) -> Result<(), Error> {
        let request = v1::UpdatePlannerRequest { automatic_splits: Some(on), ..Default::default() };
        self.call(Method::UPDATE_PLANNER, Target::Any, &request).await
    }

    /// Says what a partition that has lost most of its replicas would keep. If `confirmed`, it continues with that.
    pub async fn recover_partition(
        &self,
        group_id: u64,
        confirmed: bool,
    ) -> Result<v1::RecoverPartitionResponse, Error> {
        self.call(
            Method::RECOVER_PARTITION,
            Target::Any,
            &v1::RecoverPartitionRequest { group_id, confirmed },
        )
        .await
    }

    /// Makes a node leave the cluster for good; `cluster_status` shows when it has left. Errors: `Rejected` if some
    /// data could not be written any more without it.
    pub async fn remove_node(&self, node_id: u64) -> Result<(), Error> {
        let request = v1::RemoveNodeRequest { node_id };
        self.call(Method::REMOVE_NODE, Target::Any, &request).await
    }

    /// The status of the cluster as the node at "host:port" knows it. Makes only one attempt.
    pub async fn cluster_status_of(&self, address: &str) -> Result<ClusterStatus, Error> {
        let node = self.shared.pool.node(address)?;
        self.status_in(&node, self.ask_status(&node, Request::new(Bytes::new())).await)
    }

    /// The id of the cluster that this client uses, once a node has responded.
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.shared.pool.cluster()?.to_str().ok()?.to_owned())
    }

    /// The id of the cluster that the node at "host:port" belongs to. Makes only one attempt. Errors: `Rejected` if
    /// its certificate is not trusted.
    pub async fn cluster_id_of(&self, address: &str) -> Result<String, Error> {
        let mut request = Request::new(Bytes::new());
        request.metadata_mut().insert(CLUSTER_HEADER, AsciiMetadataValue::from_static(NO_CLUSTER));
        let node = self.shared.pool.node(address)?;
        let reply = self.ask_status(&node, request).await;
        if let Some(named) = cluster_of(&reply) {
            return Ok(named.to_owned());
        }
        let is_untrusted = matches!(&reply, Some(Err(status)) if is_of_tls(status));
        match self.status_in(&node, reply) {
            Ok(status) => Ok(status.cluster_id),
            Err(error) if is_untrusted => Err(Error::local(Kind::Rejected, error.to_string())),
            Err(error) => Err(error),
        }
    }

    /// Asks one node, whatever its cluster.
    async fn ask_status(&self, node: &Node, request: Request<Bytes>) -> Reply<Bytes> {
        self.send(node, Method::GET_CLUSTER_STATUS, request, self.shared.options.deadline).await
    }

    fn status_in(&self, node: &Node, reply: Reply<Bytes>) -> Result<ClusterStatus, Error> {
        let answer = result_of(node, reply, self.shared.options.deadline);
        let answer = answer.map_err(|failure| failure.into_error(Method::GET_CLUSTER_STATUS.intent))?;
        prost::Message::decode(answer).map_err(Error::malformed)
    }

    /// Calls `look` until it returns something or `timeout` is over.
    pub(super) async fn wait<T>(
        &self,
        timeout: Duration,
        what: String,
        look: impl AsyncFn() -> Result<Option<T>, Error>,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + timeout;
        let mut pause = BACKOFF.first;
        loop {
            match look().await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(error) if error.kind() == Kind::Unavailable => {}
                Err(error) => return Err(error),
            }
            if Instant::now() + pause >= deadline {
                return Err(Error::local(Kind::Unavailable, format!("{what} within {timeout:?}")));
            }
            tokio::time::sleep(pause).await;
            pause = BACKOFF.after(pause);
        }
    }
}

pub(super) fn described(table: Option<v1::TableDescription>) -> Result<Table, Error> {
    Table::from_wire(table.ok_or_else(|| Error::malformed("no table description"))?)
}

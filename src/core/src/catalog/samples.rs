//! Catalogs for tests, in the newest format. Other packages' tests use them, too, so they are always compiled.

use super::{Catalog, Command, LeaderReport, Options, Outcome};
use crate::model::{
    KeyAttribute, KeySchema, KeyType, TableName, format,
    id::{GroupId, NodeId},
};

impl Catalog {
    /// A cluster with one node for each of these zones.
    pub fn sample(zones: &[&str]) -> Self {
        let mut catalog = Self::default();
        zones.iter().for_each(|zone| catalog.add_sample_node(zone));
        catalog
    }

    /// Applies a command that must not be refused, while all nodes are alive.
    pub fn execute(&mut self, command: Command) {
        let outcome = self.apply(Command::WithLiveness { absent: [].into(), command: command.into() });
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    /// Lets a node join.
    pub fn add_sample_node(&mut self, zone: &str) {
        let (address, zone, format) = (format!("n{}:1", self.last_node + 1), zone.to_owned(), format::NEWEST);
        self.execute(match self.last_node {
            0 => Command::Bootstrap { cluster_id: "c".to_owned(), secret: [7; 32], address, zone, format },
            nonce => Command::Join { address, zone, nonce, format },
        });
    }

    /// Creates a table, and reports the preferred leaders of its partitions.
    pub fn add_sample_table(&mut self, partitions: u32) {
        let first = self.last_group + 1;
        let partition = KeyAttribute { name: "k".parse().expect("a name"), kind: KeyType::S };
        self.execute(Command::CreateTable {
            name: TableName::parse(&format!("table{}", self.last_table + 1)).expect("a name"),
            key_schema: KeySchema { partition, sort: None },
            partitions,
            stream: None,
            retention_ms: 1000,
            options: Options::default(),
            now_ms: 100,
        });
        (first..=self.last_group).map(GroupId).for_each(|group| {
            self.report_sample_leader(group, self.partitions[&group].replicas[0]);
        });
    }

    /// Reports a partition's leader, in a new term.
    pub fn report_sample_leader(&mut self, group: GroupId, node: NodeId) {
        let term = self.partitions[&group].leader.map_or(1, |(_, term)| term + 1);
        let report = LeaderReport {
            group,
            node,
            term,
            shards: Vec::new(),
            newest_stream_ms: 0,
            trimmed: None,
            lineage: Default::default(),
        };
        self.execute(Command::Report(vec![report]));
    }
}

//! Consumed capacity, as responses report it.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::Table,
    partition::{IndexLocation, Units},
};

/// `ReturnConsumedCapacity`. The names of the variants are part of the digest of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReturnCapacity {
    #[default]
    None,
    Total,
    Indexes,
}

impl ReturnCapacity {
    /// The capacity to report for a number of units in the table and in indexes.
    pub(super) fn report(
        self,
        table: &str,
        own: Units,
        indexes: Vec<IndexUnits>,
    ) -> Option<ConsumedCapacity> {
        let units = own + indexes.iter().map(|index| index.units).sum();
        let parts = match self {
            Self::None => return None,
            Self::Total => None,
            Self::Indexes => Some((own, indexes)),
        };
        Some(ConsumedCapacity { table: table.to_owned(), units, parts, is_write: None })
    }
}

/// The capacity that an operation consumed in a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedCapacity {
    pub table: String,
    /// The total.
    pub units: Units,
    /// If requested: the table's own part, and those of the indexes that were used.
    pub parts: Option<(Units, Vec<IndexUnits>)>,
    /// In transactions: whether it was for writes or for reads.
    pub is_write: Option<bool>,
}

impl ConsumedCapacity {
    /// Adds what another operation has consumed in the same table.
    pub fn add(&mut self, more: Self) {
        self.units += more.units;
        let (Some((own, indexes)), Some((more_own, more_indexes))) = (&mut self.parts, more.parts) else {
            return;
        };
        *own += more_own;
        for more in more_indexes {
            match indexes.iter_mut().find(|known| known.index == more.index) {
                Some(known) => known.units += more.units,
                None => indexes.push(more),
            }
        }
    }
}

/// The capacity that an operation consumed in an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexUnits {
    pub index: String,
    pub is_local: bool,
    pub units: Units,
}

/// The cost of a write in the indexes of a table.
pub(super) fn index_units(table: &Table, units: BTreeMap<String, Units>) -> Vec<IndexUnits> {
    let is_local = |index: &str| {
        table.indexes.get(index).is_some_and(|it| matches!(it.location, IndexLocation::Local(_)))
    };
    units.into_iter().map(|(index, units)| IndexUnits { is_local: is_local(&index), index, units }).collect()
}

/// Sums the capacity that a batch or a transaction consumes, by table.
#[derive(Default)]
pub(super) struct Tally<'a>(BTreeMap<&'a str, (Units, BTreeMap<String, Units>)>);

impl<'a> Tally<'a> {
    /// Adds the cost of one item: in the table itself, and in its indexes.
    pub(crate) fn add(&mut self, table: &'a str, own: Units, indexes: BTreeMap<String, Units>) {
        let (own_sum, index_sums) = self.0.entry(table).or_default();
        *own_sum += own;
        for (index, units) in indexes {
            *index_sums.entry(index).or_default() += units;
        }
    }

    /// The capacity to report; `table` finds a table by its name in the request.
    pub(crate) fn report<'t>(
        self,
        mode: ReturnCapacity,
        is_write: Option<bool>,
        table: impl Fn(&str) -> &'t Table,
    ) -> Vec<ConsumedCapacity> {
        let reports = self
            .0
            .into_iter()
            .filter_map(|(name, (own, indexes))| mode.report(name, own, index_units(table(name), indexes)));
        reports.map(|consumed| ConsumedCapacity { is_write, ..consumed }).collect()
    }
}

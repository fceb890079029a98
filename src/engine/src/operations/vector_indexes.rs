//! Definitions of vector indexes: checks each by itself, whatever protocol it comes in. The catalog checks the indexes of a table together.

use std::collections::BTreeSet;

use watertable_core::{
    catalog::{NewVectorIndex, Table},
    model::{
        AttributeName, KeyAttribute, KeySchema,
        vector::{DIMENSIONS_MAX, DistanceFunction, FILTERS_MAX, VectorSchema},
    },
};

use super::{
    indexes::{Definitions, ProjectionSpec, check_index_name, invalid_parameter, projected},
    tables::check_key_name,
};
use crate::node::Error;

/// A vector index as requested.
pub struct VectorIndexSpec {
    pub name: String,
    pub attribute: String,
    pub dimensions: i64,
    pub function: DistanceFunction,
    /// The `HASH` elements of the search schema.
    pub partition: Vec<String>,
    /// Its `INLINE_FILTER` elements.
    pub filters: Vec<String>,
    pub projection: ProjectionSpec,
}

impl VectorIndexSpec {
    /// The attributes of the search schema.
    pub fn search_names(&self) -> impl Iterator<Item = &String> {
        self.partition.iter().chain(&self.filters)
    }

    /// Checks that each attribute of the search schema has a type.
    pub fn check_defined(&self, defined: &Definitions) -> Result<(), Error> {
        if self.search_names().all(|name| defined.contains_key(name)) {
            return Ok(());
        }
        Err(invalid_parameter("One element in SearchSchema is not defined in attribute definitions"))
    }

    /// Checks an index of a table with this key.
    pub fn check(self, table: &KeySchema, defined: &Definitions) -> Result<NewVectorIndex, Error> {
        check_index_name(&self.name)?;
        let dimensions =
            u32::try_from(self.dimensions).ok().filter(|count| (1..=DIMENSIONS_MAX).contains(count));
        let dimensions = dimensions.ok_or_else(|| {
            invalid_parameter(&format!(
                "Number of dimensions must be between 1 and {DIMENSIONS_MAX} inclusive."
            ))
        })?;
        self.check_defined(defined)?;
        self.check_search_schema()?;
        let typed = |name: &String| Ok(KeyAttribute { name: parse_name(name)?, kind: defined[name] });
        let schema = VectorSchema {
            table: table.clone(),
            attribute: parse_name(&self.attribute)?,
            dimensions,
            function: self.function,
            partition: self.partition.first().map(typed).transpose()?,
            filters: self.filters.iter().map(typed).collect::<Result<_, Error>>()?,
            projected: projected(self.projection)?,
        };
        Ok(NewVectorIndex { name: self.name, schema })
    }

    /// Checks an index that is to be added to a table.
    pub fn check_added(self, table: &Table, mut defined: Definitions) -> Result<NewVectorIndex, Error> {
        for key in table.key_attributes() {
            let requested = defined.insert(key.name.to_string(), key.kind);
            let is_searched = self.search_names().any(|name| name == key.name.as_str());
            if is_searched && requested.is_some_and(|kind| kind != key.kind) {
                let name = &key.name;
                return Err(invalid_parameter(&format!(
                    "The table already uses the attribute {name} with another type"
                )));
            }
        }
        self.check(&table.key_schema, &defined)
    }

    fn check_search_schema(&self) -> Result<(), Error> {
        if self.partition.len() > 1 {
            return Err(invalid_parameter("A SearchSchema can have at most 1 HASH element"));
        }
        if self.filters.len() > FILTERS_MAX {
            return Err(invalid_parameter(&format!(
                "A SearchSchema can have at most {FILTERS_MAX} INLINE_FILTER elements"
            )));
        }
        let mut names = BTreeSet::new();
        match self.search_names().find(|name| !names.insert(*name)) {
            Some(name) => Err(invalid_parameter(&format!("Duplicate attribute in SearchSchema: {name}"))),
            None => Ok(()),
        }
    }
}

fn parse_name(name: &str) -> Result<AttributeName, Error> {
    check_key_name(name)?;
    Ok(AttributeName::parse(name)?)
}

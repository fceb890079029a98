//! The definition of a vector index as one argument.

use watertable_client::VectorIndex;
use watertable_core::model::{AttributeName, TableName, vector::DistanceFunction};

/// How the command line writes a vector index.
pub const VALUE_NAME: &str = "NAME=ATTRIBUTE:DIMENSIONS[:FUNCTION]";

/// Parses an index such as `by-text=embedding:768:cosine`.
pub fn parse(text: &str) -> Result<VectorIndex, String> {
    let wrong = || {
        "say for example by-text=embedding:768, and then if wanted :cosine, :euclidean or :dot-product"
            .to_owned()
    };
    let (name, rest) = text.split_once('=').ok_or_else(wrong)?;
    let name = TableName::parse(name)
        .map_err(|_| format!("{name}: the name of an index has 3 to 255 characters of a-z A-Z 0-9 _ . -"))?;
    // The attribute's name may contain colons, so the other parts are taken from the end.
    let (before_last, last) = rest.rsplit_once(':').ok_or_else(wrong)?;
    let function = DistanceFunction::named(&last.to_uppercase().replace('-', "_"));
    let (attribute, dimensions) = match function {
        Some(_) => before_last.rsplit_once(':').ok_or_else(wrong)?,
        None => (before_last, last),
    };
    let dimensions = dimensions.parse().map_err(|_| wrong())?;
    let attribute = AttributeName::parse(attribute).map_err(|error| error.to_string())?;
    let mut index = VectorIndex::new(name, attribute, dimensions);
    index.function = function.unwrap_or_default();
    Ok(index)
}

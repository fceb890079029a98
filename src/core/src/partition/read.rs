//! Reads items: one by its key, or a range page by page.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stored::{split, stored_item};
use super::{
    Error, Units, View,
    range::{Space, item_key, stored_in},
    read_units,
};
use crate::expression::Subject;
use crate::expression::ast::{Condition, Projection};
use crate::expression::sharing::{Leaf, Leaves};
use crate::model::limits::PAGE_ENCODED_BYTES_MAX;
use crate::model::{Corrupt, IndexSchema, id::TableId, lookup};

/// What a read returns of the items it evaluates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Select {
    /// Which items; all if absent.
    pub filter: Option<Condition>,
    /// Which attributes of them; all if absent.
    pub projection: Option<Projection>,
    /// Whether to return only the number of items.
    pub counts_only: bool,
    /// Present if a local index is read and whole items are wanted of it.
    #[serde(default)]
    pub fetch: Option<Fetch>,
}

impl Leaves for Select {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.filter.visit(visit);
        self.projection.visit(visit);
    }
}

/// How the items of a local index's entries are found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The table.
    pub table: TableId,
    /// The index.
    pub schema: IndexSchema,
}

impl Fetch {
    /// The stored item of an index entry.
    fn item<V: View + ?Sized>(&self, view: &V, entry: &[u8]) -> Result<Option<Bytes>, Error<V::Error>> {
        let key = self.schema.item_key(item_key(entry))?;
        view.get(&stored_in(Space::Items, self.table, &key)).map_err(Error::View)
    }
}

/// Where a page ends at the latest. As in DynamoDB, the item that reaches a limit still belongs to the page. So a page
/// has at least one item, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageLimits {
    /// Most items to evaluate.
    pub items_max: usize,
    /// Most bytes to evaluate, by DynamoDB's rules.
    pub bytes_max: usize,
}

/// A page of items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The items after projection, each encoded, in the order of the read; empty if they are only counted.
    pub items: Vec<Bytes>,
    /// How many items the filter let through.
    pub count: usize,
    /// How many items were evaluated.
    pub scanned: usize,
    /// Present if a limit or damage ended the page: the stored key of the last item evaluated. It may be the last of the range.
    pub last_key: Option<Bytes>,
    /// Total size of the items evaluated, by DynamoDB's rules: read units are computed from it.
    pub bytes: usize,
    /// The cost of fetching the items of index entries, if read eventually consistently.
    #[serde(default)]
    pub fetched: Units,
    /// Whether the page has ended before its limits, because the replica cannot read what follows. Another replica may have the rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_at_damage: bool,
}

/// An item that was found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectedItem {
    /// The item after projection, encoded; may have no attributes.
    pub item: Bytes,
    /// The size of the whole item by DynamoDB's rules: read units are computed from it.
    pub bytes: usize,
}

/// The encoded item at a stored key, unchecked.
pub fn get<V: View + ?Sized>(view: &V, key: &[u8]) -> Result<Option<Bytes>, V::Error> {
    Ok(view.get(key)?.map(|stored| stored_item(&stored)))
}

/// Reads the item at a stored key: what the projection leaves of it, and its whole size. Errors: as [`page`].
pub fn find<V: View + ?Sized>(
    view: &V,
    key: &[u8],
    projection: Option<&Projection>,
) -> Result<Option<ProjectedItem>, Error<V::Error>> {
    let Some(stored) = view.get(key).map_err(Error::View)? else { return Ok(None) };
    let (_, item) = split(&stored)?;
    let bytes = lookup::item_size(item)?;
    let item = match projection {
        Some(projection) => projection.project_encoded(item)?,
        None => stored_item(&stored),
    };
    Ok(Some(ProjectedItem { item, bytes }))
}

/// Reads the items between two stored keys, ascending or (`reverse`) descending, up to the limits. Applies `select`.
///
/// The page also ends once the encoded items it returns reach `PAGE_ENCODED_BYTES_MAX`. Errors: `View` if the items
/// cannot be read, `Corrupt` if an evaluated item does not decode. Only the parts that are needed are checked.
pub fn page<V: View + ?Sized>(
    view: &V,
    from: Bound<&[u8]>,
    to: Bound<&[u8]>,
    reverse: bool,
    limits: PageLimits,
    select: &Select,
) -> Result<Page, Error<V::Error>> {
    let mut page = Page::default();
    let mut encoded_bytes = 0;
    let mut failed = None;
    view.range(from, to, reverse, &mut |key, stored| {
        let whole = select.fetch.as_ref().map(|fetch| fetch.item(view, key)).transpose();
        match whole.and_then(|whole| Ok(page.evaluate(stored, whole.flatten().as_deref(), select)?)) {
            Ok(shown_bytes) => encoded_bytes += shown_bytes,
            Err(error) => {
                failed = Some(error);
                return ControlFlow::Break(());
            }
        }
        let full = page.scanned >= limits.items_max || page.bytes >= limits.bytes_max;
        if full || encoded_bytes >= PAGE_ENCODED_BYTES_MAX {
            page.last_key = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })
    .map_err(Error::View)?;
    failed.map_or(Ok(page), Err)
}

impl Page {
    /// Appends the page that continues this one.
    pub fn append(&mut self, next: Self) {
        self.items.extend(next.items);
        self.count += next.count;
        self.scanned += next.scanned;
        self.bytes += next.bytes;
        self.fetched += next.fetched;
        self.last_key = next.last_key;
        self.ends_at_damage = next.ends_at_damage;
    }

    /// Evaluates an item, or the entry of an index, of which `whole` is the item; returns how many encoded bytes it adds to
    /// the page.
    fn evaluate(&mut self, stored: &[u8], whole: Option<&[u8]>, select: &Select) -> Result<usize, Corrupt> {
        let (_, mut item) = split(stored)?;
        self.scanned += 1;
        self.bytes += lookup::item_size(item)?;
        if let Some(whole) = whole {
            item = split(whole)?.1;
            self.fetched += read_units(lookup::item_size(item)?, false);
        }
        if let Some(filter) = &select.filter
            && !filter.holds(Subject::Encoded(item))?
        {
            return Ok(0);
        }
        self.count += 1;
        if select.counts_only {
            return Ok(0);
        }
        let shown = match &select.projection {
            Some(projection) => projection.project_encoded(item)?,
            None => Bytes::copy_from_slice(item),
        };
        let shown_bytes = shown.len();
        self.items.push(shown);
        Ok(shown_bytes)
    }
}

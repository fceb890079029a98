//! Range reads of the item store for the controller's tasks.

use std::ops::{Bound, ControlFlow};

use watertable_core::partition::Span;

use crate::node::{Error, Node};

/// Maps the first `limit` keys in a span, with their stored values.
pub(super) async fn scan<T: Send + 'static>(
    node: &Node,
    span: Span,
    limit: usize,
    map: fn(&[u8], &[u8]) -> T,
) -> Result<Vec<T>, Error> {
    let (items, (from, to)) = (node.items().clone(), span);
    let read = node.environment().blocking(move || {
        let mut rows = Vec::new();
        let to = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let result = items.range(Bound::Included(&from), to, false, &mut |key, stored| {
            rows.push(map(key, stored));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result.map(|()| rows)
    });
    let result = read.await.map_err(|error| Error::internal("a read was interrupted", &error))?;
    result.map_err(|error| Error::internal("could not read the item store", &error))
}

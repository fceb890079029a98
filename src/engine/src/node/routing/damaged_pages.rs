//! Reads a page in pieces if every replica has a damaged block in its range.
//!
//! A replica returns the items before its damage. The node that has asked then sends the rest of the request to the replicas again. Clients
//! get one whole page, because some programs take a short page for the last one.

use std::ops::Bound;

use watertable_core::partition::{Page, PageLimits};

use super::request::ItemPageRequest;

/// After a read has failed: reads a shorter page that ends before the damage. `None`: even the first item cannot be read.
pub(super) fn shorter_page(limits: PageLimits, read: impl Fn(PageLimits) -> Option<Page>) -> Option<Page> {
    let mut longest = None;
    let mut items_max = 1;
    while items_max < limits.items_max
        && let Some(page) = read(PageLimits { items_max, ..limits })
    {
        let is_cut_short = page.scanned == items_max && page.bytes < limits.bytes_max;
        if !is_cut_short {
            return Some(page); // the error has passed
        }
        longest = Some(Page { ends_at_damage: true, ..page });
        items_max *= 2;
    }
    longest
}

/// The request for what a page still lacks. `None`: the page is complete.
pub(super) fn rest_of(request: &ItemPageRequest, page: &Page) -> Option<ItemPageRequest> {
    let last_key = page.last_key.clone().filter(|_| page.ends_at_damage)?;
    let mut rest = request.clone();
    let start = if request.reverse { &mut rest.range.1 } else { &mut rest.range.0 };
    *start = Bound::Excluded(last_key);
    rest.limits.items_max -= page.scanned;
    rest.limits.bytes_max -= page.bytes;
    Some(rest)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use watertable_core::partition::Select;

    use super::*;

    const LIMITS: PageLimits = PageLimits { items_max: 100, bytes_max: 1000 };

    /// Reads items of 10 bytes, of which so many are readable.
    fn page_with(readable: usize) -> Option<Page> {
        shorter_page(LIMITS, |limits| {
            let scanned = limits.items_max;
            let last_key = Some(Bytes::from(scanned.to_string()));
            (scanned <= readable).then(|| Page { scanned, bytes: 10 * scanned, last_key, ..Page::default() })
        })
    }

    #[test]
    fn the_rest_of_a_page_begins_after_its_readable_items_and_has_the_room_that_is_left() {
        assert_eq!(page_with(0), None);
        let page = page_with(11).unwrap();
        let after = || Bound::Excluded(Bytes::from("8"));
        for (reverse, expected) in [(false, (after(), Bound::Unbounded)), (true, (Bound::Unbounded, after()))]
        {
            let range = (Bound::Unbounded, Bound::Unbounded);
            let request = ItemPageRequest {
                range,
                reverse,
                limits: LIMITS,
                select: Select::default(),
                consistent: false,
            };
            let rest = rest_of(&request, &page).unwrap();
            assert_eq!(rest.range, expected);
            assert_eq!(rest.limits, PageLimits { items_max: 92, bytes_max: 920 });
            assert!(rest_of(&request, &Page { ends_at_damage: false, ..page.clone() }).is_none());
        }
    }
}

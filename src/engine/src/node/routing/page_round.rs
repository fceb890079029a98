//! How many partitions a page of a scan reads at once.
//!
//! Each round costs round trips between nodes, and what it reads beyond the end of the page is thrown away. So a round takes as
//! many partitions as would fit into the page if they were like those before them.

use watertable_core::partition::{Page, PageLimits};

const READS_MAX: usize = 32;
/// A round has at most this many reads for each partition that its estimate rests on.
const GROWTH_MAX: usize = 8;
/// The reads of a round evaluate about this many pages at most, however wrong the estimate is.
const PAGES_MAX: usize = 8;
/// Each read has its own copy of the expressions. This is for all copies together.
const EXPRESSION_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Reads of consecutive partitions that run at once.
pub(super) struct PageRound {
    pub reads: usize,
    /// What the page has room for: the limits of the first read.
    pub room: PageLimits,
    /// The limits of each further read. One that reaches them does not belong to the page.
    pub ahead: PageLimits,
}

impl PageRound {
    /// The next round of a page that holds `whole_partitions` so far, and ends with `empty_partitions`. With no whole one,
    /// it has one read.
    pub(super) fn after(
        page: &Page,
        whole_partitions: usize,
        empty_partitions: usize,
        limits: PageLimits,
        expression_bytes: usize,
    ) -> Self {
        let room = PageLimits {
            items_max: limits.items_max - page.scanned,
            bytes_max: limits.bytes_max - page.bytes,
        };
        let fitting = |room: usize, used: usize| room.saturating_mul(whole_partitions) / used.max(1);
        let reads = fitting(room.items_max, page.scanned)
            .min(fitting(room.bytes_max, page.bytes))
            .max(2 * empty_partitions)
            .min(GROWTH_MAX * whole_partitions)
            .min(EXPRESSION_BYTES_MAX / expression_bytes.max(1))
            .clamp(1, READS_MAX);
        let share = limits.bytes_max.saturating_mul(PAGES_MAX) / reads;
        Self { reads, room, ahead: PageLimits { bytes_max: room.bytes_max.min(share), ..room } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PageLimits = PageLimits { items_max: 1000, bytes_max: 1_000_000 };

    fn round(scanned: usize, bytes: usize, whole_partitions: usize) -> PageRound {
        PageRound::after(&Page { scanned, bytes, ..Page::default() }, whole_partitions, 0, LIMITS, 0)
    }

    #[test]
    fn three_rounds_read_forty_small_partitions() {
        assert_eq!([0, 1, 9, 41].map(|read| round(read, 100 * read, read).reads), [1, 8, 32, 32]);
    }

    #[test]
    fn a_round_reads_only_what_is_likely_to_fit() {
        assert_eq!(round(1, 250_000, 1).reads, 3);
        assert_eq!(round(400, 400, 4).reads, 6);
        assert_eq!(round(999, 999_999, 50).reads, 1);
    }

    #[test]
    fn empty_partitions_widen_the_rounds_of_a_nearly_full_page() {
        let page = Page { scanned: 999, ..Page::default() };
        let reads = |empty| PageRound::after(&page, 1 + empty, empty, LIMITS, 0).reads;
        assert_eq!([0, 1, 3, 9].map(reads), [1, 2, 6, 18]);
    }

    #[test]
    fn a_wide_round_is_bounded_in_bytes() {
        let wide = round(1, 10, 9);
        assert_eq!(wide.room, PageLimits { items_max: 999, bytes_max: 999_990 });
        assert_eq!(wide.ahead, PageLimits { items_max: 999, bytes_max: 250_000 });
        let reads = |bytes| PageRound::after(&Page::default(), 9, 9, LIMITS, bytes).reads;
        assert_eq!([256 * 1024, 4 * 1024 * 1024].map(reads), [8, 1]);
    }
}

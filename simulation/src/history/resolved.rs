//! What readers of a bank got who asked for resolved times.

/// What one reader got, or all members of one consumer, in that order.
pub type Audit = Vec<Audited>;

/// An event of an [`Audit`].
#[derive(Clone, Debug)]
pub enum Audited {
    /// A copied item, by its id, and its amount.
    Copied(String, i64),
    /// A change. The members of a consumer may get it again.
    Changed { event_id: String, id: String, amount: i64, committed_ms: u64, transaction: Option<String> },
    /// A resolved time.
    Resolved(u64),
    /// The reader was told that it has missed changes.
    Gap,
}

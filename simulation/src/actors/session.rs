//! Notes what a program is told that follows a whole stream.

use watertable_client::{Error, Record};

use super::{
    Cast,
    stage::{Active, Asked, Shared, Stage, now},
};
use crate::history::{Age, Began, Key, Session, SessionEvent};

/// One of `History::sessions`.
pub struct SessionLog {
    shared: Shared,
    index: usize,
    reader: u32,
    table: usize,
    pub arn: String,
}

impl SessionLog {
    /// Begins a session on the newest stream of the actor's table; `None`: the table has had no stream yet.
    pub fn begin(cast: &Cast, began: Began) -> Option<Self> {
        let Cast { number: reader, table, .. } = *cast;
        cast.shared.history(|history| {
            let arn = history.tables[table].streams.last()?.arn.clone();
            tracing::debug!(reader, arn, ?began, "a session begins");
            let session =
                Session { reader, arn: arn.clone(), began, asked: now(), events: Vec::new(), lasts: false };
            history.sessions.push(session);
            Some(Self { shared: cast.shared.clone(), index: history.sessions.len() - 1, reader, table, arn })
        })
    }

    /// Whether the run goes on. Once the faults are over, this session is the one that must last to the end, and the run
    /// no longer waits for its actor to have one.
    pub fn goes_on(&self, active: &mut Option<Active>) -> bool {
        let stage = self.shared.stage();
        if stage > Stage::Acting && active.take().is_some() {
            self.shared.history(|history| history.sessions[self.index].lasts = true);
        }
        stage < Stage::Judged
    }

    pub fn note(&self, event: SessionEvent) {
        self.shared.history(|history| history.sessions[self.index].events.push((now(), event)));
    }

    pub fn note_records(&self, records: &[Record]) {
        for record in records {
            let key = Key::of(self.table, &record.keys).expect("records have the keys of their table");
            self.note(SessionEvent::Record(key, record.sequence_number.clone()));
        }
    }

    /// Notes an error, which `given_out` judges.
    pub fn note_error(&self, error: &Error) {
        tracing::debug!(reader = self.reader, %error, "a session is interrupted");
        let arn = Some(self.arn.as_str());
        let age = self.shared.history(|history| match history.sessions[self.index].began {
            Began::Timestamp(at_ms, asked) => Age::Time(at_ms, asked),
            _ => Age::Unknown,
        });
        let asked = Asked { client: self.reader, what: "the next records", table: self.table, arn, age };
        self.shared.note_asked(asked, Err(error));
        if error.is_not_found() {
            self.note(SessionEvent::Missing);
        }
    }
}

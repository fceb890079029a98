use super::*;

const GROUP: GroupId = GroupId(1);
const PERIOD_MS: u64 = 100_000;
const BACKUP: RecordId = RecordId { ms: 2000, nonce: 0 };

fn name() -> TableName {
    TableName::parse("table1").expect("a name")
}

/// A catalog whose one table has had point-in-time recovery since 1000.
struct Sample(Catalog, HistoryId);

impl Sample {
    fn new() -> Self {
        let mut catalog = Catalog::sample(&["", "", ""]);
        catalog.add_sample_table(1);
        let mut sample = Self(catalog, HistoryId(0));
        sample.at(1000, ArchiveCommand::Open { replaces: String::new(), home: None });
        sample.at(1000, ArchiveCommand::SetRecovery { table: name(), period_ms: Some(PERIOD_MS) });
        sample.1 = sample.history();
        sample.log(20, 1500);
        sample.base(10, 1000);
        sample
    }

    fn history(&self) -> HistoryId {
        self.0.table(&name()).and_then(|table| table.archiving.history).expect("it has one")
    }

    fn at(&mut self, now_ms: u64, command: ArchiveCommand) {
        self.0.execute(Command::Archive { command, now_ms });
    }

    fn report(&mut self, update: ProgressUpdate) {
        self.at(0, ArchiveCommand::Report { node: NodeId(1), updates: vec![(self.1, GROUP, update)] });
    }

    fn log(&mut self, index: u64, covered_ms: u64) {
        let log =
            Archived { start: 10, is_root: true, chunked: index, scanned: index, ..Archived::default() };
        self.report(ProgressUpdate::Log(Archived { stamp_ms: covered_ms + 1, covered_ms, ..log }));
    }

    fn base(&mut self, start: u64, from_ms: u64) {
        self.report(ProgressUpdate::Base(Base {
            start,
            attempt: 0,
            pages: 1,
            from_ms,
            undo_until: 0,
            log_bytes: 0,
        }));
    }

    fn back_up(&mut self, time_ms: u64) {
        self.at(
            time_ms,
            ArchiveCommand::CreateBackup { id: BACKUP, table: name(), name: "backup".to_owned() },
        );
        self.at(time_ms, ArchiveCommand::TimeBackup { id: BACKUP, time_ms });
    }
}

#[test]
fn a_deposed_leader_does_not_set_the_archive_back() {
    let mut sample = Sample::new();
    sample.log(30, 3000);
    sample.log(25, 2000);
    assert_eq!(sample.0.archive.restorable(sample.1), Some(1000..=3000));
}

#[test]
fn a_backup_waits_for_its_moment_and_keeps_its_objects_beyond_the_period() {
    let mut sample = Sample::new();
    sample.back_up(2000);
    assert_eq!(sample.0.archive.backups[&BACKUP].cut.recipe, None);
    sample.log(30, 2000);
    sample.log(60, 5000);
    sample.base(50, 4000);
    sample.at(10 * PERIOD_MS, ArchiveCommand::Expire);
    assert_eq!(sample.0.archive.restorable(sample.1), Some(4000..=5000));
    let needed = sample.0.archive.needed(sample.1, GROUP);
    assert_eq!((needed.entries, needed.bases), (vec![51..=u64::MAX, 11..=30], vec![(50, 0), (10, 0)]));

    sample.at(0, ArchiveCommand::DeleteBackup(BACKUP));
    assert_eq!(sample.0.archive.needed(sample.1, GROUP).bases, [(50, 0)]);
    assert!(sample.0.archive.unswept.contains_key(&(sample.1, GROUP)));
}

#[test]
fn an_interruption_keeps_the_window_fails_what_waits_and_begins_anew() {
    let mut sample = Sample::new();
    sample.back_up(2000);
    sample.at(3000, ArchiveCommand::Interrupt { history: sample.1, why: "full".to_owned() });
    sample.log(30, 2500);
    assert_eq!(sample.0.archive.window(sample.1, 4000).map(|it| *it.end()), Some(1500));
    assert_eq!(sample.0.archive.backups[&BACKUP].failure.as_deref(), Some("full"));
    assert_eq!(sample.0.archive.histories[&sample.history()].gap.as_deref(), Some("full"));
    assert_ne!(sample.history(), sample.1);
}

#[test]
fn turning_recovery_off_lets_go_of_everything() {
    let mut sample = Sample::new();
    sample.at(2000, ArchiveCommand::SetRecovery { table: name(), period_ms: None });
    assert!(sample.0.archive.histories.is_empty() && sample.0.archive.progress.is_empty());
    assert_eq!(sample.0.archive.needed(sample.1, GROUP), Needed::default());
}

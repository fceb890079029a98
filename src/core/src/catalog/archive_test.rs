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

fn hole(first: u64, last: u64, intact_ms: u64) -> Flaw {
    let part = Part::Log { first, last, intact_ms };
    Flaw { group: GROUP, part, path: "chunk".to_owned(), kind: FlawKind::Missing }
}

#[test]
#[expect(clippy::single_range_in_vec_init, reason = "the lists are lists of ranges")]
fn a_hole_parts_the_window_until_a_new_base_and_may_be_withdrawn() {
    let mut sample = Sample::new();
    let history = sample.1;
    sample.log(40, 4000);
    sample.at(0, ArchiveCommand::Audited { history, flaws: vec![hole(21, 30, 1500)] });
    assert_eq!(sample.0.archive.intact_windows(history, 5000), [1001..=1500]);
    assert!(sample.0.archive.needs_new_base(history, GROUP, 0));
    sample.base(41, 4100);
    sample.log(50, 5000);
    assert_eq!(sample.0.archive.intact_windows(history, 5000), [4100..=5000, 1001..=1500]);
    assert!(!sample.0.archive.needs_new_base(history, GROUP, 0));
    sample.at(0, ArchiveCommand::Audited { history, flaws: Vec::new() });
    assert_eq!(sample.0.archive.intact_windows(history, 5000), [1001..=5000]);
}

#[test]
fn a_former_key_costs_no_moment_and_is_replaced_only_by_a_leader_with_another() {
    let mut sample = Sample::new();
    let flaw = Flaw { part: Part::Base(10), kind: FlawKind::FormerKey(7), ..hole(0, 0, 0) };
    sample.at(0, ArchiveCommand::Audited { history: sample.1, flaws: vec![flaw] });
    assert_eq!(sample.0.archive.loss(sample.1), None);
    assert_eq!([7, 8].map(|key| sample.0.archive.needs_new_base(sample.1, GROUP, key)), [false, true]);
}

#[test]
fn a_backup_with_a_hole_is_in_no_manifest_and_begins_again() {
    let mut sample = Sample::new();
    let listed =
        |it: &Sample| it.0.archive.manifest(&it.0.archive.folder, ManifestKind::Backups).records.len();
    sample.log(30, 3000);
    sample.back_up(2000);
    assert_eq!(listed(&sample), 0);
    sample.at(0, ArchiveCommand::Checked { backup: BACKUP, attempt: 0, flaws: vec![hole(11, 20, 0)] });
    assert!(sample.0.archive.is_healing(sample.1));
    sample.base(31, 3100);
    sample.at(0, ArchiveCommand::TimeBackup { id: BACKUP, time_ms: 3200 });
    sample.log(40, 4000);
    sample.at(0, ArchiveCommand::Checked { backup: BACKUP, attempt: 0, flaws: Vec::new() });
    assert_eq!(listed(&sample), 0, "that was of the first attempt");
    sample.at(0, ArchiveCommand::Checked { backup: BACKUP, attempt: 1, flaws: Vec::new() });
    assert_eq!(listed(&sample), 1);
    assert_eq!(sample.0.archive.flaws_of_backup(&sample.0.archive.backups[&BACKUP]).count(), 0);
}

#[test]
fn many_holes_become_few_that_spoil_no_less() {
    let flaws = bounded((0..100).map(|at| hole(10 * at, 10 * at + 1, at)).collect());
    assert_eq!((flaws.len(), flaws[15].part), (16, hole(150, 991, 15).part));
}

#[test]
fn a_quiet_partition_is_copied_once_in_a_period() {
    let sample = Sample::new();
    let is_due = |age_ms: u64, bytes| {
        let mut progress = sample.0.archive.progress[&(sample.1, GROUP)].clone();
        progress.log =
            Archived { stamp_ms: 1000 + age_ms, bytes, size: Size { items: 9, bytes: 900 }, ..progress.log };
        sample.0.archive.histories[&sample.1].is_base_due(&progress, 0)
    };
    assert!(!is_due(PERIOD_MS, 100) && is_due(PERIOD_MS, 500));
    assert!(is_due(2 * PERIOD_MS, 100) && !is_due(2 * PERIOD_MS, 0));
}

#[test]
fn the_changes_of_a_busy_partition_expire_however_short_the_period_is() {
    let mut sample = Sample::new();
    for step in 1..100 {
        let now_ms = step * PERIOD_MS / 10;
        sample.log(20 + step, now_ms);
        sample.base(20 + step, now_ms);
        sample.at(now_ms, ArchiveCommand::Expire);
        let bases = &sample.0.archive.progress[&(sample.1, GROUP)].bases;
        assert!(bases[0].from_ms <= now_ms.saturating_sub(PERIOD_MS).max(1000), "the period is covered");
        assert!(now_ms - bases[0].from_ms <= PERIOD_MS * 8 / 5 && bases.len() <= 6, "{now_ms}: {bases:?}");
    }
}

#[test]
fn a_moment_has_the_settings_of_its_time() {
    let mut sample = Sample::new();
    let before = sample.0.clone();
    let attribute: crate::model::AttributeName = "created".parse().expect("a name");
    sample.0.tables.values_mut().for_each(|table| table.expiry = Some((attribute.clone(), 1)));
    sample.0.follow_archive(&before);
    sample.at(3000, ArchiveCommand::DateSettings);
    let expiry = |time_ms| sample.0.archive.histories[&sample.1].definition_at(time_ms).expiry;
    assert_eq!([expiry(2999), expiry(3000)], [None, Some(attribute)]);

    for change in 1..=32 {
        assert!(!sample.0.archive.histories[&sample.1].has_forgotten_settings(2999));
        let before = sample.0.clone();
        sample.0.tables.values_mut().for_each(|table| table.options.deletion_protected ^= true);
        sample.0.follow_archive(&before);
        sample.at(3000 + change, ArchiveCommand::DateSettings);
    }
    let history = &sample.0.archive.histories[&sample.1];
    assert_eq!([2999, 3000].map(|time_ms| history.has_forgotten_settings(time_ms)), [true, false]);
    assert_eq!(history.definition_at(2999).expiry, None, "in doubt, nothing expires");
}

#[test]
fn turning_recovery_off_lets_go_of_everything() {
    let mut sample = Sample::new();
    sample.at(2000, ArchiveCommand::SetRecovery { table: name(), period_ms: None });
    assert!(sample.0.archive.histories.is_empty() && sample.0.archive.progress.is_empty());
    assert_eq!(sample.0.archive.needed(sample.1, GROUP), Needed::default());
}

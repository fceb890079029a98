//! Each test lays out an archive, and says what a restore takes from it. Times are seconds; this cluster is `own`.

use super::*;
use crate::{
    catalog::archive::{
        Archived, Base, Cut, Flaw, FlawKind, Job, Landmark, Member, Part, Progress, Recovery, Restore, Size,
        Target, Task,
    },
    model::{HashRange, id::GroupId},
};

const NOW: u64 = 1000;
const GROUP: GroupId = GroupId(1);

struct Scene(Catalog);

impl Scene {
    fn new(folder: &str) -> Self {
        let mut catalog = Catalog::sample(&[""]);
        catalog.add_sample_table(1);
        catalog.cluster_id = "own".to_owned();
        catalog.archive.folder = folder.to_owned();
        Self(catalog)
    }

    /// Adds the history of a table that was created at its beginning. An empty window has no base.
    fn with(mut self, folder: &str, table: &str, times: RangeInclusive<u64>, end: Option<End>) -> Self {
        let (first_ms, last_ms) = (times.start() * 1000, times.end() * 1000);
        let mut definition = self.0.definition(self.0.tables.values().next().unwrap());
        (definition.name, definition.created_ms) = (TableName::parse(table).unwrap(), first_ms);
        let member = Member { range: HashRange { first: 0, last: u64::MAX }, parent: None, is_split: false };
        let history = History {
            recovery: Some(Recovery { since_ms: first_ms, period_ms: NOW * 1000 }),
            end,
            ..History::new(folder.to_owned(), first_ms, definition, [(GROUP, member)].into())
        };
        let log = Archived {
            chunked: *times.end(),
            scanned: *times.end(),
            stamp_ms: last_ms,
            covered_ms: last_ms,
            size: Size { items: 1, bytes: 1 },
            ..Archived::default()
        };
        let base = Base {
            start: *times.start(),
            attempt: 0,
            pages: 1,
            from_ms: first_ms,
            undo_until: 0,
            log_bytes: 0,
        };
        let bases = if times.is_empty() { Vec::new() } else { vec![base] };
        let id = HistoryId(self.0.archive.histories.len() as u64);
        self.0.archive.histories.insert(id, history);
        self.0.archive.progress.insert((id, GROUP), Progress { log, bases, copied: 0 });
        self
    }

    /// The table of the history that was added last has no items.
    fn emptied(mut self) -> Self {
        let id = HistoryId(self.0.archive.histories.len() as u64 - 1);
        self.0.archive.progress.get_mut(&(id, GROUP)).unwrap().log.size = Size::default();
        self
    }

    /// This cluster's table was restored from the first history.
    fn restored_at(mut self, time: u64) -> Self {
        let definition = self.0.definition(self.0.tables.values().next().unwrap());
        let restore = Restore {
            source: definition.name.clone(),
            backup: None,
            cut: Cut { history: HistoryId(0), time_ms: Some(time * 1000), since_ms: None, recipe: None },
            target: Target { definition, is_filled: true },
            items: 1,
            requested_ms: None,
            service: None,
        };
        self.0.archive.jobs.insert(RecordId::default(), Job::new(Task::Restore(restore)));
        self
    }

    /// `words`: tables, and flags as the command has them.
    fn restore(&self, words: &str) -> String {
        let mut query = SourceQuery { keeps_names: true, now_ms: NOW * 1000, ..SourceQuery::default() };
        for word in words.split_whitespace() {
            match word.split_once('=') {
                Some(("--time", time)) => query.time_ms = Some(time.parse::<u64>().unwrap() * 1000),
                Some(("--from", from)) => query.from = Some(from.to_owned()),
                Some(("--window", id)) => query.window = Some(HistoryId(id.parse().unwrap())),
                Some(("--suffix", _)) => query.keeps_names = false,
                Some(("--drill", _)) => query.prefers_successor = true,
                Some((_, folder)) => _ = query.unreadable.insert(folder.to_owned(), "damaged".to_owned()),
                None => _ = query.tables.insert(TableName::parse(word).unwrap()),
            }
        }
        match self.0.choose_sources(&query) {
            Ok(Sources { tables, left_out, passed_over, .. }) => {
                let source = |Source { table, history, time_ms }: Source| {
                    let time = time_ms.map_or("now".to_owned(), |ms| (ms / 1000).to_string());
                    format!("{table} of {} at {time}", self.0.archive.histories[&history].folder)
                };
                let left_out = left_out.into_iter().map(|(table, _)| format!("{table} FAILS"));
                let passed_over = passed_over.into_iter().map(|(table, _)| format!("not {table}"));
                tables
                    .into_iter()
                    .map(source)
                    .chain(left_out)
                    .chain(passed_over)
                    .collect::<Vec<_>>()
                    .join(", ")
            }
            Err(NoSource::Refused(refusal) | NoSource::Unreadable(refusal)) => format!("refused: {refusal}"),
        }
    }

    #[track_caller]
    fn assert_refuses(&self, words: &str, parts: &[&str]) {
        let said = self.restore(words);
        assert!(said.starts_with("refused") && parts.iter().all(|part| said.contains(part)), "{said}");
    }
}

const DELETED: Option<End> = Some(End::Deleted);

#[test]
fn a_lost_cluster_comes_back_at_the_latest_moment_that_its_tables_share() {
    let scene = Scene::new("")
        .with("live-1", "fast", 10..=99, None)
        .with("live-1", "gone", 10..=50, DELETED)
        .with("live-1", "late", 70..=95, None)
        .with("live-1", "slow", 10..=90, None);
    assert_eq!(
        scene.restore(""),
        "fast of live-1 at 90, late of live-1 at 90, slow of live-1 at 90, not gone"
    );
    assert_eq!(
        scene.restore("--time=40"),
        "fast of live-1 at 40, gone of live-1 at 40, slow of live-1 at 40, not late"
    );
    assert_eq!(
        scene.restore("--time=93"),
        "fast of live-1 at 93, late of live-1 at 93, slow FAILS, not gone"
    );
    assert_eq!(scene.restore("fast gone"), "fast of live-1 at 99, gone of live-1 at 50");
    scene.assert_refuses("fast typo", &["typo"]);
    scene.assert_refuses("--time=5", &["must be within"]);
}

#[test]
fn a_time_in_a_gap_is_refused_with_a_hint_at_the_earlier_window() {
    let scene = Scene::new("live-1").with("live-1", "orders", 10..=50, Some(End::Interrupted));
    assert!(!scene.restore("orders --time=70").contains("earlier recovery window"));
    let scene = scene.with("live-1", "orders", 100..=200, None);
    scene.assert_refuses("orders --time=70", &["must be within", "earlier recovery window"]);
}

#[test]
fn a_rehearsal_is_never_taken_for_the_real_cluster() {
    let scene =
        Scene::new("").with("live-1", "orders", 10..=500, None).with("drill-1", "orders", 100..=600, None);
    for words in ["", "orders", "orders --suffix=", "orders --time=200", "--time=505"] {
        scene.assert_refuses(words, &["--from live has", "--from drill has"]);
    }
    assert_eq!(scene.restore("--from=live"), "orders of live-1 at 500");
    assert_eq!(scene.restore("orders --time=50"), "orders of live-1 at 50");
}

#[test]
fn deleted_tables_come_back_as_they_were_at_their_ends() {
    let scene = Scene::new("own-9")
        .with("own-1", "orders", 10..=100, None)
        .with("own-9", "orders", 100..=500, DELETED)
        .with("own-9", "payments", 100..=510, DELETED)
        .with("own-9", "scratch", 100..=150, DELETED)
        .with("drill-1", "orders", 200..=900, None);
    assert_eq!(scene.restore("orders payments"), "orders of own-9 at 500, payments of own-9 at 510");
    assert_eq!(
        scene.restore(""),
        "orders of own-9 at 500, payments of own-9 at 510, scratch of own-9 at 150"
    );
    assert_eq!(scene.restore("orders --time=50"), "orders of own-1 at 50");
}

#[test]
fn a_table_that_a_new_cluster_has_made_and_deleted_does_not_hide_the_lost_one() {
    let scene = Scene::new("own-1").with("live-1", "orders", 10..=500, None).with(
        "own-1",
        "orders",
        600..=610,
        DELETED,
    );
    scene.assert_refuses("orders", &["--from live has", "--from own (this one) has"]);
}

#[test]
fn a_table_in_use_is_restored_to_the_present_unless_it_is_the_target() {
    let scene = Scene::new("own-1")
        .with("live-1", "table1", 10..=500, None)
        .with("own-1", "table1", 600..=990, None)
        .restored_at(500);
    assert_eq!(scene.restore("--suffix="), "table1 of own-1 at now");
    assert_eq!(scene.restore("--suffix= --time=995"), "table1 of own-1 at 995");
    assert_eq!(scene.restore("--suffix= --time=100"), "table1 of live-1 at 100");
    assert_eq!(scene.restore(""), "table1 of live-1 at 500", "a command that is run again goes on");
}

#[test]
fn a_new_cluster_s_table_does_not_stand_in_for_the_lost_one_whatever_the_target() {
    let lost = || Scene::new("own-1").with("live-1", "table1", 10..=500, None);
    let in_use = lost().with("own-1", "table1", 600..=990, None);
    let empty = lost().with("own-1", "table1", 600..=990, None).emptied();
    for mut scene in [in_use, empty] {
        let recovery = Recovery { since_ms: 600_000, period_ms: NOW * 1000 };
        scene.0.tables.values_mut().for_each(|table| table.archiving.recovery = Some(recovery));
        for words in ["", "--suffix=", "table1", "table1 --suffix="] {
            scene.assert_refuses(
                words,
                &["--from live has 1 with about 1 items", "--from own (this one) has"],
            );
        }
        assert_eq!(scene.restore("--from=live --suffix="), "table1 of live-1 at 500");
        assert_eq!(scene.restore("--from=own --suffix="), "table1 of own-1 at now");
    }
}

#[test]
fn a_cluster_that_runs_beside_this_one_is_a_doubt_only_while_this_one_is_empty() {
    let scene =
        Scene::new("own-1").with("live-1", "table1", 10..=990, None).with("own-1", "table1", 600..=990, None);
    assert_eq!(scene.restore("--suffix="), "table1 of own-1 at now");
    scene.emptied().assert_refuses("--suffix=", &["--from live has"]);
}

#[test]
fn empty_tables_are_not_taken_while_a_manifest_cannot_be_read() {
    let scene = Scene::new("own-1").with("own-1", "table1", 600..=990, None).emptied();
    scene.assert_refuses("--suffix= unreadable=live-1", &["cannot be read"]);
    assert_eq!(scene.restore("--suffix= --from=own unreadable=live-1"), "table1 of own-1 at now");
}

#[test]
fn a_table_that_was_restored_from_the_last_state_and_then_deleted_comes_back_from_this_cluster() {
    let scene = || {
        Scene::new("own-1").with("live-1", "orders", 10..=500, None).with(
            "own-1",
            "orders",
            600..=700,
            DELETED,
        )
    };
    assert_eq!(scene().restored_at(499).restore("orders"), "orders of own-1 at 700");
    scene().restored_at(100).assert_refuses("orders", &["--from live has"]);
}

#[test]
fn a_drill_takes_the_cluster_that_has_succeeded_the_lost_one() {
    let lost = || Scene::new("").with("live-1", "orders", 10..=500, None);
    let replaced = lost().with("next-1", "orders", 600..=990, None);
    assert_eq!(replaced.restore("--drill="), "orders of next-1 at 990");
    replaced.assert_refuses("", &["--from live has", "--from next has"]);
    lost().with("copy-1", "orders", 400..=990, None).assert_refuses("--drill=", &["--from live has"]);
}

#[test]
fn a_table_that_was_made_again_has_its_former_window_by_time_or_by_name() {
    let mut scene = Scene::new("own-1").with("own-1", "table1", 10..=500, DELETED);
    scene.0.tables.values_mut().for_each(|table| table.created_ms = 600_000);
    scene.0.partitions.values_mut().for_each(|it| it.leader = Some((crate::model::id::NodeId(1), 1)));
    scene.assert_refuses("table1 --suffix=", &["not enabled", "--from own-1 has table1"]);
    assert_eq!(scene.restore("table1 --suffix= --time=400"), "table1 of own-1 at 400");
    assert_eq!(scene.restore("table1 --suffix= --from=own-1"), "table1 of own-1 at 500");
}

#[test]
#[expect(clippy::reversed_empty_ranges, reason = "a window without a base")]
fn a_table_that_was_being_copied_anew_is_named() {
    let scene = Scene::new("")
        .with("live-1", "large", 10..=100, None)
        .with("live-1", "small", 10..=100, None)
        .with("live-1", "dropped", 10..=100, None)
        .with("live.5a-9", "large", 101..=0, None)
        .with("live.5a-9", "small", 101..=110, None);
    assert_eq!(scene.restore(""), "small of live.5a-9 at 110, dropped FAILS, large FAILS");
    assert_eq!(scene.restore("small --from=live.5a"), "small of live.5a-9 at 110");
    scene.assert_refuses("large", &["not completed", "--from live-1 has large"]);
    scene.assert_refuses("dropped", &["latest state is not in the archive"]);
    assert_eq!(scene.restore("large small --from=live-1"), "large of live-1 at 100, small of live-1 at 100");
}

#[test]
fn two_pasts_of_one_cluster_are_told_apart() {
    let scene =
        Scene::new("").with("live-1", "orders", 10..=500, None).with("live-9", "orders", 100..=200, None);
    scene.assert_refuses("orders", &["side by side", "--from live-1 has", "--from live-9 has"]);
    scene.assert_refuses("orders --time=150", &["side by side"]);
    assert_eq!(scene.restore("orders --from=live-1"), "orders of live-1 at 500");
}

#[test]
fn a_start_from_an_old_copy_makes_two_pasts() {
    let mut scene =
        Scene::new("").with("live-1", "orders", 10..=500, None).with("live-9", "orders", 600..=700, None);
    assert_eq!(scene.restore("orders"), "orders of live-9 at 700");
    scene.0.archive.progress.get_mut(&(HistoryId(1), GROUP)).unwrap().bases[0].start = 20;
    scene.assert_refuses("orders", &["old copy", "--from live-1 has", "--from live-9 has"]);
    assert_eq!(scene.restore("orders --from=live-9"), "orders of live-9 at 700");
}

#[test]
fn a_copy_that_has_run_does_not_hide_a_table_in_use() {
    let scene =
        Scene::new("own-1").with("own-1", "table1", 10..=990, None).with("own-9", "table1", 100..=106, None);
    assert_eq!(scene.restore("--suffix="), "table1 of own-1 at now");
}

#[test]
fn a_table_that_only_a_former_folder_has_is_passed_over_after_its_period() {
    let mut scene =
        Scene::new("").with("live-1", "dropped", 10..=100, None).with("live-9", "orders", 200..=990, None);
    scene.0.archive.histories.get_mut(&HistoryId(0)).unwrap().recovery.as_mut().unwrap().period_ms = 500_000;
    assert_eq!(scene.restore(""), "orders of live-9 at 990, not dropped");
}

#[test]
fn a_table_that_only_another_cluster_has_is_named() {
    let scene =
        Scene::new("own-1").with("live-1", "pay", 10..=990, None).with("own-1", "table1", 600..=990, None);
    assert_eq!(scene.restore("--suffix="), "table1 of own-1 at now, not pay");
}

#[test]
fn all_tables_do_not_mean_this_cluster_s_while_a_lost_one_is_not_restored() {
    let scene =
        Scene::new("own-1").with("live-1", "pay", 10..=500, None).with("own-1", "table1", 600..=990, None);
    scene.assert_refuses("--suffix=", &["--from live has", "--from own (this one) has"]);
    assert_eq!(scene.restore(""), "pay of live-1 at 500, not table1");
}

#[test]
fn a_deleted_table_is_there_for_its_period_whatever_clock_began_it() {
    let mut scene = Scene::new("own-1").with("own-1", "orders", 10..=11, DELETED);
    let set = |scene: &mut Scene, since_ms, period_ms| {
        scene.0.archive.histories.get_mut(&HistoryId(0)).unwrap().recovery =
            Some(Recovery { since_ms, period_ms });
    };
    set(&mut scene, 12_000, NOW * 1000);
    assert_eq!(scene.restore("orders"), "orders of own-1 at 11");
    set(&mut scene, 10_000, 5000);
    scene.assert_refuses("orders", &["Table not found"]);
}

#[test]
fn a_manifest_that_cannot_be_read_fails_what_it_might_change() {
    let scene =
        Scene::new("own-1").with("live-1", "orders", 10..=100, None).with("own-1", "table1", 10..=990, None);
    for words in
        ["orders unreadable=live-9", "orders --from=live unreadable=live-9", "typo unreadable=other-1"]
    {
        scene.assert_refuses(words, &["cannot be read", "damaged"]);
    }
    assert_eq!(scene.restore("orders --from=live-1 unreadable=live-9"), "orders of live-1 at 100");
    assert_eq!(scene.restore("--suffix= unreadable="), "table1 of own-1 at now, not orders");
}

#[test]
fn a_hole_is_not_passed_off_as_the_end() {
    let mut scene = Scene::new("").with("live-1", "orders", 10..=100, None);
    let part = Part::Log { first: 50, last: 60, intact_ms: 40_000 };
    let flaw = Flaw { group: GROUP, part, path: "chunk".to_owned(), kind: FlawKind::Missing };
    scene.0.archive.set_flaws(HistoryId(0), vec![flaw]);
    scene.assert_refuses("orders", &["chunk is missing", "--time 1970-01-01T00:00:40.000Z is intact"]);
    assert_eq!(scene.restore("orders --time=40"), "orders of live-1 at 40");
    assert_eq!(scene.restore("orders --window=0"), "orders of live-1 at 100", "the object may be back");
}

#[test]
fn while_stamps_were_ahead_only_times_near_a_landmark_are_restored() {
    let mut scene = Scene::new("").with("live-1", "orders", 10..=9000, None);
    let landmark = Landmark { time_ms: 100_000, until_ms: 190_000, stamp_ms: 8_000_000 };
    scene.0.archive.histories.values_mut().for_each(|history| history.landmarks.push(landmark));
    assert_eq!(scene.restore("orders --time=150"), "orders of live-1 at 150");
    scene.assert_refuses("orders --time=200", &["clock", "--time 1970-01-01T00:01:40.000Z"]);
    assert_eq!(scene.restore("orders"), "orders of live-1 at 9000");
}

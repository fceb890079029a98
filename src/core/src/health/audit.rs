//! Describes what the archive cannot restore, and the keys that it needs.

use std::collections::BTreeMap;

use super::{
    ClusterView, Finding, Severity,
    archive::{MENTIONED_MS, table_name},
    findings::{finding, listed},
};
use crate::{
    catalog::{
        Catalog,
        archive::{Archive, Flaw, FlawKind, History, cluster_of},
    },
    model::id::HistoryId,
    stream::label_of,
};

/// So many windows are described one by one.
const WINDOWS_MAX: usize = 5;

pub(super) fn findings(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let archive = &catalog.archive;
    [of_windows(archive, view), of_backups(archive, view), of_clock(archive, view), of_keys(archive, view)]
        .concat()
}

/// How many windows and backups of this cluster need an operator's attention: what the warnings here are about.
pub fn unrestorable(archive: &Archive, now_ms: u64) -> usize {
    let windows = losses(archive, now_ms).filter(|(_, severity, ..)| *severity == Severity::Warning);
    let backups = archive.backups.values().filter(|backup| {
        is_own(archive, &backup.folder) && archive.flaws_of_backup(backup).any(Flaw::is_fatal)
    });
    windows.count() + backups.count() + archive.histories_ahead(now_ms).count()
}

fn is_own(archive: &Archive, folder: &str) -> bool {
    cluster_of(folder) == cluster_of(&archive.folder)
}

/// The histories with times that cannot be restored: how much that matters, which times, and why.
fn losses(archive: &Archive, now_ms: u64) -> impl Iterator<Item = (&History, Severity, String, &Flaw)> {
    archive.flaws.keys().filter_map(move |id| {
        let (history, loss) = (archive.histories.get(id)?, archive.loss(*id)?);
        let (first_ms, last_ms) = loss.times_ms.into_inner();
        archive.window(*id, now_ms).is_none_or(|window| *window.start() <= last_ms).then_some(())?;
        let is_recent = last_ms.saturating_add(MENTIONED_MS) > now_ms;
        let severity =
            if is_recent && is_own(archive, &history.folder) { Severity::Warning } else { Severity::Note };
        let end = if last_ms == u64::MAX { "on".to_owned() } else { format!("to {}Z", label_of(last_ms)) };
        Some((history, severity, format!("from {}Z {end}", label_of(first_ms)), loss.cause))
    })
}

fn of_windows(archive: &Archive, view: &ClusterView) -> Vec<Finding> {
    let advice = "Bring back what it lacks, if you can. A table in use is copied anew by itself: see `watertable backup list`.";
    let mut losses: Vec<_> = losses(archive, view.now_ms).collect();
    losses.sort_by_key(|(_, severity, ..)| std::cmp::Reverse(*severity));
    let more = losses.split_off(losses.len().min(WINDOWS_MAX));
    let name = |history: &History| table_name(view, &history.definition);
    let described = losses.iter().map(|(history, severity, times, cause)| {
        finding(
            *severity,
            format!("Table {} cannot be restored to moments {times}: {cause}.", name(history)),
            advice,
        )
    });
    let rest = more.first().map(|(_, severity, ..)| {
        let names = listed(more.iter().map(|(history, ..)| name(history)).collect());
        finding(*severity, format!("Nor can all moments of {names}."), "")
    });
    described.chain(rest).collect()
}

fn of_backups(archive: &Archive, view: &ClusterView) -> Vec<Finding> {
    let mut spoiled: BTreeMap<bool, (Vec<String>, &Flaw)> = BTreeMap::new();
    for (id, backup) in archive.backups.iter().filter(|_| !archive.flaws.is_empty()) {
        if let Some(flaw) = archive.flaws_of_backup(backup).find(|flaw| flaw.is_fatal()) {
            let name = if view.hides_names { id.to_string() } else { backup.name.clone() };
            spoiled.entry(is_own(archive, &backup.folder)).or_insert((Vec::new(), flaw)).0.push(name);
        }
    }
    let describe = |(is_own, (names, flaw)): (bool, (Vec<String>, &Flaw))| {
        let (severity, whose) =
            if is_own { (Severity::Warning, "") } else { (Severity::Note, " of another cluster") };
        let text = format!("Backup {}{whose} cannot be restored: {flaw}.", listed(names));
        finding(severity, text, "Bring back what it lacks, or delete it.")
    };
    spoiled.into_iter().map(describe).collect()
}

fn of_clock(archive: &Archive, view: &ClusterView) -> Vec<Finding> {
    let ahead: Vec<(HistoryId, &History)> = archive.histories_ahead(view.now_ms).collect();
    let Some(until_ms) = ahead.iter().map(|(id, _)| archive.newest_stamp_ms(*id)).max() else {
        return Vec::new();
    };
    let names = listed(ahead.iter().map(|(_, history)| table_name(view, &history.definition)).collect());
    let text = format!(
        "A clock has run ahead. Until {}Z, {names} cannot be restored to every moment, but to one in each interval.",
        label_of(until_ms)
    );
    vec![finding(
        Severity::Warning,
        text,
        "Backups and the latest moment have everything. Run NTP on all nodes.",
    )]
}

fn of_keys(archive: &Archive, view: &ClusterView) -> Vec<Finding> {
    let auditor = view.reports.values().map(|report| &report.archive).find(|report| report.is_audited);
    let Some(report) =
        auditor.or(view.reports.values().map(|it| &it.archive).find(|it| !it.former_keys.is_empty()))
    else {
        return Vec::new();
    };
    let describe = |(number, key): (u32, &u64)| {
        let needs = |flaw: &Flaw| flaw.kind == FlawKind::FormerKey(*key);
        let windows = archive.flaws.keys().filter_map(|id| {
            let (history, last_ms) =
                (archive.histories.get(id)?, *archive.spoiled(*id, needs)?.times_ms.end());
            let end =
                if last_ms == u64::MAX { String::new() } else { format!(" up to {}Z", label_of(last_ms)) };
            Some(format!("the moments of {}{end}", table_name(view, &history.definition)))
        });
        let backups = archive.backups.iter().filter(|(_, backup)| archive.flaws_of_backup(backup).any(needs));
        let backups = backups.map(|(id, it)| {
            format!("backup {}", if view.hides_names { id.to_string() } else { it.name.clone() })
        });
        let users: Vec<String> = backups.chain(windows).collect();
        let name = format!("Former archive key {number} ({key:016x})");
        let (text, advice) = match (users.is_empty(), auditor) {
            (false, _) => (format!("{name} is needed by {}.", listed(users)), "Keep it."),
            (true, None) => (format!("{name} may be needed: the archive is not audited yet."), "Keep it."),
            (true, Some(_)) => (
                format!("{name} is needed by no backup and no window."),
                "Run `watertable backup verify` without it, and then remove it.",
            ),
        };
        finding(Severity::Note, text, advice)
    };
    (1..).zip(&report.former_keys).filter(|(_, key)| report.key != Some(**key)).map(describe).collect()
}

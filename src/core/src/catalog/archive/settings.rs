//! The settings that a table had earlier in its history. A restore takes those of its moment: it may be meant to undo a later one.

use serde::{Deserialize, Serialize};

use super::{Archive, Definition, History};
use crate::{
    catalog::Options,
    model::{AttributeName, StreamViewType, id::HistoryId},
};

/// With more, the oldest two become one.
const FORMER_MAX: usize = 32;

/// What a restore brings only on request. The members are those of [`Definition`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Settings {
    options: Options,
    stream: Option<(StreamViewType, u64)>,
    retention_ms: u64,
    has_long_streams: bool,
    expiry: Option<AttributeName>,
}

/// Settings that were replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSettings {
    settings: Settings,
    /// When; absent until the catalog's leader has noticed it, as not every command has a time.
    until_ms: Option<u64>,
    /// Those of the moments before this one were others, and are forgotten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    since_ms: Option<u64>,
}

impl Settings {
    fn of(definition: &Definition) -> Self {
        let Definition { options, stream, retention_ms, has_long_streams, expiry, .. } = definition.clone();
        let Options { class, deletion_protected, tags, policies, records_writers, .. } = options;
        let options =
            Options { class, deletion_protected, tags, policies, records_writers, ..Options::default() };
        Self { options, stream, retention_ms, has_long_streams, expiry }
    }
}

impl History {
    /// Keeps the settings of the present definition, if those of the next differ.
    pub(super) fn keep_settings(&mut self, next: &Definition) {
        let settings = Settings::of(&self.definition);
        if self.recovery.is_none() || settings == Settings::of(next) {
            return;
        }
        self.former_settings.push(FormerSettings { settings, until_ms: None, since_ms: None });
        if self.former_settings.len() > FORMER_MAX {
            let FormerSettings { settings: oldest, until_ms, .. } = self.former_settings.remove(0);
            self.former_settings[0].since_ms = until_ms;
            // In doubt, nothing expires.
            self.former_settings[0].settings.expiry.take_if(|expiry| oldest.expiry.as_ref() != Some(expiry));
        }
    }

    /// Whether the settings of a moment are forgotten, so that [`Self::definition_at`] gives later ones.
    pub fn has_forgotten_settings(&self, time_ms: u64) -> bool {
        self.former_settings.first().and_then(|it| it.since_ms).is_some_and(|since_ms| time_ms < since_ms)
    }

    /// The latest definition, with the settings of a moment.
    pub fn definition_at(&self, time_ms: u64) -> Definition {
        let latest = self.definition.clone();
        let former = self.former_settings.iter().find(|it| it.until_ms.is_none_or(|ms| time_ms < ms));
        let Some(FormerSettings { settings, .. }) = former.cloned() else { return latest };
        let Settings { options, stream, retention_ms, has_long_streams, expiry } = settings;
        let Options { class, deletion_protected, tags, policies, records_writers, .. } = options;
        let options =
            Options { class, deletion_protected, tags, policies, records_writers, ..latest.options.clone() };
        Definition { options, stream, retention_ms, has_long_streams, expiry, ..latest }
    }
}

impl Archive {
    /// This cluster's histories whose settings have just changed.
    pub fn undated_histories(&self) -> impl Iterator<Item = HistoryId> {
        let is_undated = |it: &History| it.former_settings.last().is_some_and(|it| it.until_ms.is_none());
        self.histories
            .iter()
            .filter(move |(_, it)| is_undated(it) && it.folder == self.folder)
            .map(|(id, _)| *id)
    }

    pub(super) fn date_settings(&mut self, now_ms: u64) {
        for id in self.undated_histories().collect::<Vec<_>>() {
            let former = self.histories.get_mut(&id).into_iter().flat_map(|it| &mut it.former_settings);
            former.for_each(|it| _ = it.until_ms.get_or_insert(now_ms));
        }
    }
}

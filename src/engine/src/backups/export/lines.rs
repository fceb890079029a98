//! The lines of an export's data files.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_archive::LastChange;
use watertable_core::{
    archive::ion,
    catalog::archive::{Export, Failure, FileFormat},
    expression::{
        Subject,
        ast::{Condition, Projection},
    },
    model::{Corrupt, KeySchema, codec, format, json, lookup},
};

/// Which items an export has, and which of their attributes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub conditions: Vec<Condition>,
    pub projection: Option<Projection>,
}

pub(super) enum Line {
    Item(Bytes),
    /// With the item before the period.
    Change(LastChange, Option<Bytes>),
}

/// Writes lines. Cheap to clone.
#[derive(Clone)]
pub(super) struct Lines {
    selection: Arc<Selection>,
    key_schema: KeySchema,
    is_ion: bool,
    shows_old: bool,
}

impl Lines {
    pub(super) fn new(export: &Export) -> Result<Self, Failure> {
        let selection = export.select.as_deref().map(format::decode::<Selection>).transpose();
        Ok(Self {
            selection: selection
                .map_err(|error| Failure::internal(error.to_string()))?
                .unwrap_or_default()
                .into(),
            key_schema: export.source.key_schema.clone(),
            is_ion: export.format == FileFormat::Ion,
            shows_old: export.shows_old,
        })
    }

    fn selects(&self, item: &[u8]) -> Result<bool, Corrupt> {
        self.selection
            .conditions
            .iter()
            .try_fold(true, |holds, it| Ok(holds && it.holds(Subject::Encoded(item))?))
    }

    fn project(&self, item: &Bytes) -> Result<Bytes, Corrupt> {
        self.selection.projection.as_ref().map_or_else(|| Ok(item.clone()), |it| it.project_encoded(item))
    }

    /// Writes a line, unless it is not selected. Returns the size of its items.
    pub(super) fn write(&self, line: &Line, out: &mut Vec<u8>) -> Result<Option<usize>, Corrupt> {
        let (mut members, mut micros) = (Vec::new(), None);
        match line {
            Line::Item(item) if self.selects(item)? => members.push(("Item", self.project(item)?)),
            Line::Item(_) => return Ok(None),
            Line::Change(LastChange { key, time_ms, new }, old) => {
                let keys = self.key_schema.encoded_key(key)?;
                let mut images =
                    new.iter().chain(old).chain((new.is_none() && old.is_none()).then_some(&keys));
                if !images.try_fold(false, |holds, image| Ok::<_, Corrupt>(holds || self.selects(image)?))? {
                    return Ok(None);
                }
                micros = Some(time_ms * 1000);
                members.push(("Keys", keys));
                for (name, image) in
                    [("OldImage", old.as_ref().filter(|_| self.shows_old)), ("NewImage", new.as_ref())]
                {
                    members.extend(
                        image.map(|image| self.project(image)).transpose()?.map(|image| (name, image)),
                    );
                }
            }
        }
        if self.is_ion {
            write_ion(micros, &members, out)?
        } else {
            write_json(micros, &members, out)?
        }
        out.push(b'\n');
        members.iter().map(|(_, item)| lookup::item_size(item)).sum::<Result<_, _>>().map(Some)
    }
}

fn write_json(micros: Option<u64>, members: &[(&str, Bytes)], out: &mut Vec<u8>) -> Result<(), Corrupt> {
    let mut object = json::Object::begin(out);
    if let Some(micros) = micros {
        object.raw("Metadata", |out| {
            out.extend(format!(r#"{{"WriteTimestampMicros":{{"N":"{micros}"}}}}"#).bytes())
        });
    }
    members.iter().try_for_each(|(name, item)| object.item(name, item))?;
    object.end();
    Ok(())
}

fn write_ion(micros: Option<u64>, members: &[(&str, Bytes)], out: &mut Vec<u8>) -> Result<(), Corrupt> {
    let mut text = "$ion_1_0 {".to_owned();
    text.extend(micros.map(|micros| format!("Record:{{Metadata:{{WriteTimestampMicros:{micros}.}},")));
    for (at, (name, item)) in members.iter().enumerate() {
        text.extend([if at > 0 { "," } else { "" }, name, ":"]);
        ion::write_struct(codec::decode_item(item)?.iter(), &mut text);
    }
    text.push_str(if micros.is_some() { "}}" } else { "}" });
    out.extend(text.bytes());
    Ok(())
}

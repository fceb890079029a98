//! Scans the last segment of a lane frame by frame: the only segment whose end is unknown.

use bytes::Bytes;
use watertable_core::model::id::GroupId;

use super::{
    correction::correct_one_byte,
    cut::Cut,
    erase::is_zeros,
    error::Error,
    frame::{self, FRAME_ALIGN, FRAME_HEADER_BYTES, Head, Kind, align, narrow},
    segment::{Header, Segment},
};

/// An intact frame.
pub(super) struct Scanned {
    pub head: Head,
    pub offset: u32,
    pub length: u32,
    /// Empty for entries.
    pub payload: Bytes,
}

/// What a scan found.
pub(super) struct Scan {
    pub frames: Vec<Scanned>,
    /// Where the next frame goes.
    pub end: u64,
    /// The life of the last frame.
    pub life: u32,
    /// Whether anything but zeros follows the last frame.
    pub has_stale_tail: bool,
    /// Whether a frame has a wrong byte on the disk. The segment must then be repaired.
    pub is_damaged: bool,
    /// Present if the frames end at heavier damage.
    pub cut: Option<Cut>,
}

/// Reads every frame of a segment. If it is sealed, they must reach up to `sealed_end`. If not, they end at the first
/// bad frame; an intact frame of a later write behind that one means damage. Damage is an error (`Corrupt`), unless it is
/// one wrong byte in a frame, or the segment is not sealed and the caller `may_cut`.
pub(super) fn scan(
    segment: &Segment,
    header: &Header,
    sealed_end: Option<u64>,
    may_cut: bool,
) -> Result<Scan, Error> {
    let start = header.frames_start();
    let length = segment.file.length().map_err(Error::io("measure", &segment.path))?;
    let end = sealed_end.unwrap_or(segment.capacity).min(length);
    let mut bytes = segment.read(start, end.saturating_sub(start) as usize)?;
    let mut scan = Scan {
        frames: Vec::new(),
        end: start,
        life: header.life,
        has_stale_tail: false,
        is_damaged: false,
        cut: None,
    };
    let mut next_number = header.number;
    loop {
        let at = (scan.end - start) as usize;
        let decoded = bytes.get(at..).and_then(|rest| frame::decode(rest, segment.seed));
        let Some((head, length)) = decoded.filter(|(head, _)| goes_on(head, &scan, next_number, start))
        else {
            let Err(damage) = check_end(segment, &bytes, &scan, next_number, start, sealed_end) else {
                break;
            };
            let is_corrected = decoded.is_none()
                && bytes.get_mut(at..).is_some_and(|rest| correct_one_byte(rest, segment.seed));
            if !is_corrected && may_cut && sealed_end.is_none() {
                scan.cut = Some(Cut::new(damage, &bytes[at..], segment.seed));
                break;
            }
            if !is_corrected {
                return Err(damage);
            }
            tracing::warn!(file = ?segment, offset = scan.end, "a frame of the log has a wrong byte");
            scan.is_damaged = true;
            continue;
        };
        next_number = head.number + 1;
        scan.life = head.life;
        let payload =
            if head.kind == Kind::Entries { &[] } else { &bytes[at + FRAME_HEADER_BYTES..at + length] };
        scan.frames.push(Scanned {
            head,
            offset: narrow(start as usize + at),
            length: narrow(length),
            payload: Bytes::copy_from_slice(payload),
        });
        scan.end = align(scan.end + length as u64);
    }
    let next = bytes.get((scan.end - start) as usize..).and_then(frame::peek);
    let incomplete =
        next.filter(|(head, ..)| sealed_end.is_none() && goes_on(head, &scan, next_number, start));
    if let Some((_, bytes, _)) = incomplete {
        tracing::warn!(file = ?segment, offset = scan.end, bytes, "the log ends with an incomplete frame, which is dropped");
    }
    scan.has_stale_tail = !is_zeros(bytes.get((scan.end - start) as usize..).unwrap_or_default());
    Ok(scan)
}

/// Errors: the frames cannot end where the scan has met a bad one.
fn check_end(
    segment: &Segment,
    bytes: &[u8],
    scan: &Scan,
    next_number: u64,
    start: u64,
    sealed_end: Option<u64>,
) -> Result<(), Error> {
    match sealed_end {
        None => check_torn(segment, bytes, scan, next_number, start),
        Some(sealed_end) if scan.end == sealed_end => Ok(()),
        Some(_) => {
            let group = group_at(bytes, (scan.end - start) as usize);
            Err(segment.corrupt(scan.end, group, "a frame of a sealed segment is damaged"))
        }
    }
}

/// Whether an intact frame is the next one, not a leftover of an earlier life.
fn goes_on(head: &Head, scan: &Scan, next_number: u64, start: u64) -> bool {
    let lives = match head.kind {
        Kind::Open => head.life > scan.life,
        Kind::Entries | Kind::Truncate | Kind::Vote | Kind::Floor | Kind::Lane | Kind::Remove => {
            head.life == scan.life
        }
    };
    let batch = u64::from(head.batch);
    lives && head.number >= next_number && (start..=scan.end).contains(&batch)
}

/// Distinguishes a torn write from damage. A write begins only after the one before it was synced. So an intact frame
/// of a later write behind the first bad frame proves that the bad one was durable, and perhaps acknowledged.
fn check_torn(
    segment: &Segment,
    bytes: &[u8],
    scan: &Scan,
    next_number: u64,
    start: u64,
) -> Result<(), Error> {
    let bad = (scan.end - start) as usize;
    for at in (bad + FRAME_ALIGN..=bytes.len().saturating_sub(FRAME_HEADER_BYTES)).step_by(FRAME_ALIGN) {
        let rest = &bytes[at..];
        if rest[..4] == [0; 4] {
            continue;
        }
        let Some((head, _, _)) = frame::peek(rest) else { continue };
        let batch = u64::from(head.batch);
        let later = batch > scan.end && batch <= start + at as u64;
        if later
            && head.life >= scan.life
            && head.number >= next_number
            && frame::decode(rest, segment.seed).is_some()
        {
            let what = "a frame is damaged, but frames written after it are intact";
            return Err(segment.corrupt(scan.end, group_at(bytes, bad), what));
        }
    }
    Ok(())
}

/// The group that a damaged frame names, if its header can still be read.
fn group_at(bytes: &[u8], at: usize) -> Option<GroupId> {
    frame::peek(bytes.get(at..)?).map(|(head, _, _)| head.group)
}

//! Rows of Excel's workbooks (Office Open XML).

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};

use calamine::{DataRef, ExcelDateTime, Reader as _, SheetType, SheetVisible, Style, Xlsx, XlsxCellReader};
use zip::ZipArchive;

use super::{
    aligned::Aligned,
    csv, header,
    merges::{Merge, Merges},
    row::{self, CELLS_MAX, Cell, CellKind, Row},
};
use crate::{
    Limits, Options,
    compression::{check_expansion, reporting},
    entry::{list, refuse},
    reader::Reader,
};

/// About the memory that calamine takes for a shared string besides its text, and for a tag of the styles.
const STRING_BYTES: usize = 56;
const TAG_BYTES: usize = 256;
/// The same for a range of merged cells, and what its tag `mergeCell` is recognized by.
const MERGE_BYTES: usize = 64;
const MERGE_TAG: u32 = u32::from_be_bytes(*b"geCe");

pub(crate) fn read(
    reader: &mut Reader<'_>,
    file: impl Read + Seek,
    progress: &dyn Fn(u64),
) -> io::Result<()> {
    let options = reader.options;
    let mut file = Aligned::new(file).map_err(damaged)?;
    let Features { has_formulas, has_merges } = inspect(&mut file, options.limits)?;
    file.rewind()?;
    let file = reporting(file, progress);
    let mut workbook = Xlsx::new(BufReader::new(file)).map_err(damaged)?;
    let Some(name) = select(reader, &mut workbook)? else { return Ok(()) };
    if let Some((line, column)) =
        has_formulas.then(|| unsaved_formula(&mut workbook, &name)).transpose()?.flatten()
    {
        reader.notice(&format!(
            "line {line}, column {column} has a formula without its result; such cells count as empty. Open the workbook \
             in a spreadsheet program and save it"
        ))?;
    }
    let ranges =
        if has_merges { workbook.merge_cells_by_sheet_name(&name).map_err(damaged)? } else { Vec::new() };
    let merges = Merges::new(ranges.iter().map(|it| Merge {
        first_line: u64::from(it.start.0) + 1,
        last_line: u64::from(it.end.0) + 1,
        column: it.start.1 as usize,
    }));
    super::read(reader, &mut Rows::new(&mut workbook, &name, options)?, None, merges)
}

fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("this workbook is damaged: {error}"))
}

/// What a workbook may have that takes another pass to read.
struct Features {
    has_formulas: bool,
    has_merges: bool,
}

/// Unpacks a workbook once to check the limits, because calamine has none.
fn inspect(file: &mut (impl Read + Seek), limits: Limits) -> io::Result<Features> {
    let packed = file.seek(SeekFrom::End(0))?;
    let mut archive = ZipArchive::new(BufReader::new(file)).map_err(damaged)?;
    if !archive
        .file_names()
        .any(|name| name.is_ok_and(|name| name.to_ascii_lowercase().ends_with("workbook.xml")))
    {
        return refuse("this zip file is no .xlsx workbook: unpack it, or save it as .xlsx");
    }
    let (mut unpacked, mut resident, mut has_formulas) = (0, 0, false);
    let mut merges = 0;
    for index in 0..archive.len() {
        let part = archive.by_index(index).map_err(damaged)?;
        let name = part.name().map_err(damaged)?.to_ascii_lowercase();
        let is_strings = name.ends_with("sharedstrings.xml");
        let is_sheet = name.contains("worksheets") && name.ends_with(".xml");
        let is_resident =
            ["styles.xml", "workbook.xml", "theme1.xml", ".rels"].iter().any(|end| name.ends_with(end));
        let (mut part, mut last, mut in_element) = (BufReader::with_capacity(64 * 1024, part), 0u32, 0);
        while let piece @ [_, ..] = part.fill_buf().map_err(damaged)? {
            let (mut tags, mut ends) = (0, 0);
            for byte in piece {
                last = last << 8 | u32::from(*byte);
                merges += usize::from(is_sheet && last == MERGE_TAG);
                if *byte == b'>' {
                    tags += 1;
                    ends +=
                        usize::from(matches!(&last.to_be_bytes(), b"row>" | [b'/' | b':', b's', b'i', _]));
                    has_formulas |= is_sheet && matches!(last.to_be_bytes(), [_, b'/' | b':', b'f', _]);
                }
            }
            let length = piece.len();
            part.consume(length);
            unpacked += length as u64;
            check_expansion(packed, unpacked, limits)?;
            resident += if is_strings {
                length + ends * STRING_BYTES
            } else {
                usize::from(is_resident) * (length + tags * TAG_BYTES)
            };
            in_element = if ends > 0 { 0 } else { in_element + length };
            if resident + merges * MERGE_BYTES > limits.resident_bytes {
                let limit = limits.resident_bytes >> 20;
                return refuse(format!(
                    "its texts and styles take more than the limit of {limit} MiB: save it as CSV"
                ));
            }
            if (is_sheet || is_strings) && in_element > limits.entry_bytes {
                return refuse(format!(
                    "it has a row of more than the limit of {} MiB",
                    limits.entry_bytes >> 20
                ));
            }
        }
    }
    Ok(Features { has_formulas, has_merges: merges > 0 })
}

/// The sheet to read: the one that was asked for, or the only one that has the key, or that with the table's name.
fn select<R: Read + Seek>(reader: &mut Reader<'_>, workbook: &mut Xlsx<R>) -> io::Result<Option<String>> {
    let options = reader.options;
    let sheets = workbook.sheets_metadata().iter().filter(|sheet| sheet.typ == SheetType::WorkSheet);
    let (names, visible): (Vec<_>, Vec<_>) =
        sheets.map(|it| (it.name.clone(), it.visible == SheetVisible::Visible)).unzip();
    if let Some(wanted) = &options.sheet {
        let by_number = || names.get(wanted.parse::<usize>().ok()?.checked_sub(1)?);
        return match names.iter().find(|name| name.to_lowercase() == wanted.to_lowercase()).or_else(by_number)
        {
            Some(name) => Ok(Some(name.clone())),
            None => refuse(format!("it has no sheet {wanted}: --sheet must be one of {}", list(&names))),
        };
    }
    let (mut filled, mut fitting) = (Vec::new(), Vec::new());
    for (name, _) in names.iter().zip(visible).filter(|(_, is_visible)| *is_visible) {
        let sample = row::sample(&mut Rows::new(workbook, name, options)?, options)?;
        filled.extend((!sample.is_empty()).then_some(name));
        fitting.extend(header::find_start(&sample, reader.key.as_ref(), options).map(|_| name));
    }
    let named = fitting.iter().find(|name| name.eq_ignore_ascii_case(options.table.as_str()));
    let name = match (&fitting[..], &filled[..], named) {
        (_, [], _) => return Ok(None),
        ([name], ..) | (_, [name], _) | (.., Some(name)) => *name,
        ([], ..) => {
            let key = list(reader.key.iter().flat_map(|key| key.names()).map(|name| name.as_str()));
            return refuse(format!("the key {key} is missing in all of its sheets: {}", list(filled)));
        }
        _ => return refuse(format!("it has several sheets: --sheet must be one of {}", list(fitting))),
    };
    if filled.len() > 1 {
        reader.notice(&format!("reading the sheet {name}; --sheet selects another of {}", list(filled)))?;
    }
    Ok(Some(name.clone()))
}

/// The line and column of the first formula whose result is not in the file. Libraries write such workbooks.
fn unsaved_formula<R: Read + Seek>(workbook: &mut Xlsx<R>, name: &str) -> io::Result<Option<(u32, u32)>> {
    let mut cells = workbook.worksheet_cells_reader(name).map_err(damaged)?;
    while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(damaged)? {
        if cell.formula.is_some() && cell.value == DataRef::Empty {
            return Ok(Some((cell.pos.0.saturating_add(1), cell.pos.1.saturating_add(1))));
        }
    }
    Ok(None)
}

/// The rows of a sheet that have cells.
struct Rows<'a, R: Read + Seek> {
    cells: XlsxCellReader<'a, R>,
    options: &'a Options,
    /// Most cells of a row so far. As CSV, shorter rows are filled up.
    width: usize,
    /// The next cell: its row and column, and whether it was trimmed.
    next: Option<((u32, u32), Cell, bool)>,
}

impl<'a, R: Read + Seek> Rows<'a, R> {
    fn new(workbook: &'a mut Xlsx<R>, name: &str, options: &'a Options) -> io::Result<Self> {
        let mut rows = Self {
            cells: workbook.worksheet_cells_reader(name).map_err(damaged)?,
            options,
            width: 0,
            next: None,
        };
        rows.advance()?;
        Ok(rows)
    }

    fn advance(&mut self) -> io::Result<()> {
        self.next = None;
        while let Some((cell, style)) = self.cells.next_cell_with_style_id().map_err(damaged)? {
            if let Some((text, kind)) = text_of(cell.get_value(), self.cells.styles().get(style)) {
                let converted = Cell::new(&text, kind, self.options);
                let is_trimmed = !converted.text.is_empty()
                    && text.trim().len() == converted.text.len()
                    && text != converted.text;
                self.next = Some((cell.get_position(), converted, is_trimmed));
                break;
            }
        }
        Ok(())
    }

    fn row(&mut self, index: u32) -> io::Result<Row> {
        let line = u64::from(index) + 1;
        let (mut row, mut bytes) = (
            Row {
                line,
                cells: Vec::new(),
                text: Vec::new(),
                fault: None,
                is_trimmed: false,
                is_unterminated: false,
            },
            0,
        );
        while let Some(((_, column), cell, is_trimmed)) = self.next.take_if(|((row, _), ..)| *row == index) {
            // One shared string can be in every cell.
            bytes += cell.text.len();
            if column as usize >= CELLS_MAX || bytes > self.options.limits.entry_bytes {
                return refuse(format!("line {line} is far larger than an item may be"));
            }
            row.cells.resize(row.cells.len().max(column as usize + 1), Cell::EMPTY);
            row.cells[column as usize] = cell;
            row.is_trimmed |= is_trimmed;
            self.advance()?;
        }
        Ok(row)
    }
}

impl<R: Read + Seek> Iterator for Rows<'_, R> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        let ((index, _), ..) = *self.next.as_ref()?;
        Some(self.row(index).map(|mut row| {
            self.width = self.width.max(row.cells.len());
            let texts = row.cells.iter().map(|cell| cell.text.as_str()).chain(std::iter::repeat(""));
            row.text = csv::line(texts.take(self.width), b',');
            row
        }))
    }
}

fn text_of(value: &DataRef<'_>, style: Option<&Style>) -> Option<(String, CellKind)> {
    Some(match value {
        DataRef::Empty => return None,
        DataRef::Int(number) => number_text(*number as f64, style),
        DataRef::Float(number) => number_text(*number, style),
        DataRef::String(text) => (text.clone(), CellKind::Text),
        DataRef::SharedString(text) => ((*text).to_owned(), CellKind::Text),
        DataRef::Bool(value) => (value.to_string(), CellKind::Plain),
        DataRef::DateTime(time) => time_text(time),
        DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => (text.clone(), CellKind::Text),
        DataRef::Error(error) => (error.to_string(), CellKind::Plain),
    })
}

fn number_text(number: f64, style: Option<&Style>) -> (String, CellKind) {
    // The format 00000 shows the postal code 1067 as 01067.
    let code = style.and_then(|style| style.number_format.as_ref()).map_or("", |format| &format.format_code);
    if code.len() > 1 && code.bytes().all(|byte| byte == b'0') && number.fract() == 0.0 && number >= 0.0 {
        return (format!("{number:0width$}", width = code.len()), CellKind::Plain);
    }
    // Spreadsheets show 15 digits. If far fewer are enough for that, the rest is the noise of binary fractions: 0.1 + 0.2.
    let rounded = |digits: usize| format!("{number:.0$e}", digits - 1).parse().unwrap_or(number);
    let is_noisy = number.fract() != 0.0 && rounded(15) == rounded(11);
    ((if is_noisy { rounded(15) } else { number }).to_string(), CellKind::Number)
}

/// In the forms of ISO 8601. A workbook has no time zones.
fn time_text(time: &ExcelDateTime) -> (String, CellKind) {
    let fraction = |millis: u64| if millis == 0 { String::new() } else { format!(".{millis:03}") };
    if time.is_duration() || time.as_f64() < 1.0 {
        let millis = (time.as_f64().abs() * 86_400_000.0).round() as u64;
        let (sign, seconds) = (if time.as_f64() < 0.0 { "-" } else { "" }, millis / 1000);
        let clock = format!("{sign}{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        return (clock + &fraction(millis % 1000), CellKind::Text);
    }
    let (year, month, day, hour, minute, second, millis) = time.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    match (hour, minute, second, millis) {
        (0, 0, 0, 0) => (date, CellKind::Date),
        _ => (
            format!("{date}T{hour:02}:{minute:02}:{second:02}{}", fraction(millis.into())),
            CellKind::DateTime,
        ),
    }
}

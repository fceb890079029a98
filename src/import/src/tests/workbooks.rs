//! Workbooks, put together from their XML.

use std::io::Cursor;

use zip::{ZipWriter, write::SimpleFileOptions};

use super::*;

/// Styles 1 to 4: a date, a date with a time, a time, five digits.
const STYLES: &str = r#"<styleSheet><numFmts><numFmt numFmtId="164" formatCode="00000"/></numFmts><cellXfs>
    <xf numFmtId="0"/><xf numFmtId="14"/><xf numFmtId="22"/><xf numFmtId="21"/><xf numFmtId="164"/></cellXfs></styleSheet>"#;

/// A cell is text, `#NUMBER`, `#NUMBER@STYLE`, or its XML.
fn sheet(rows: &[&[&str]]) -> String {
    let cell = |cell: &&str| match cell
        .strip_prefix('#')
        .map(|number| number.split_once('@').unwrap_or((number, "0")))
    {
        Some((number, style)) => format!(r#"<c s="{style}"><v>{number}</v></c>"#),
        None if cell.starts_with('<') => (*cell).to_owned(),
        None => format!(r#"<c t="inlineStr"><is><t xml:space="preserve">{cell}</t></is></c>"#),
    };
    let rows: String =
        rows.iter().map(|row| format!("<row>{}</row>", row.iter().map(cell).collect::<String>())).collect();
    format!("<worksheet><sheetData>{rows}</sheetData></worksheet>")
}

fn workbook(sheets: &[(&str, String)], strings: &str) -> Vec<u8> {
    const KINDS: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let link = |id: &str, kind: &str, target: &str| {
        format!(r#"<Relationship Id="{id}" Type="{KINDS}/{kind}" Target="{target}"/>"#)
    };
    let links: String =
        sheets.iter().map(|(name, _)| link(name, "worksheet", &format!("worksheets/{name}.xml"))).collect();
    let listed: String =
        sheets.iter().map(|(name, _)| format!(r#"<sheet name="{name}" r:id="{name}"/>"#)).collect();
    let mut parts = vec![
        (
            "_rels/.rels".to_owned(),
            format!("<Relationships>{}</Relationships>", link("x", "officeDocument", "xl/workbook.xml")),
        ),
        ("xl/_rels/workbook.xml.rels".to_owned(), format!("<Relationships>{links}</Relationships>")),
        (
            "xl/workbook.xml".to_owned(),
            format!(r#"<workbook xmlns:r="{KINDS}"><sheets>{listed}</sheets></workbook>"#),
        ),
        ("xl/styles.xml".to_owned(), STYLES.to_owned()),
        ("xl/sharedStrings.xml".to_owned(), format!("<sst>{strings}</sst>")),
    ];
    parts.extend(sheets.iter().map(|(name, xml)| (format!("xl/worksheets/{name}.xml"), xml.clone())));
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, xml) in parts {
        zip.start_file(name, SimpleFileOptions::default()).unwrap();
        zip.write_all(xml.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

fn one_sheet(rows: &[&[&str]]) -> Vec<u8> {
    workbook(&[("Data", sheet(rows))], "<si><t>shared</t></si>")
}

#[test]
fn cells_keep_their_meaning() {
    let file = one_sheet(&[
        &["Report"],
        &[],
        &["", "ID", "n", "day", "at", "time", "zip", "code", "ok", "text"],
        &[
            "",
            "#7",
            "#12.125",
            "#46053@1",
            "#46053@2",
            "#0.4375@3",
            "#1067@4",
            "10115",
            r#"<c t="b"><v>1</v></c>"#,
            r#"<c t="s"><v>0</v></c>"#,
        ],
        &["", " b ", "#0.30000000000000004", "", "#46053.5@2"],
    ]);
    let expected = r#"{"id":"7","n":12.125,"day":"2026-01-31","at":"2026-01-31T00:00:00","time":"10:30:00","zip":"01067","code":"10115","ok":true,"text":"shared"}
        {"id":"b","n":0.3,"at":"2026-01-31T12:00:00"}"#;
    read(&file).has(expected).says("is stored as text --type code:N").says("the header is in line 3");
    read(gzip(file)).has(expected);
}

#[test]
fn the_sheet_is_the_one_with_the_key() {
    let data = |id| sheet(&[&["id"], &[id]]);
    let notes = ("Notes", sheet(&[&["Read me"]]));
    read(workbook(&[notes.clone(), ("A", data("a"))], "")).has(r#"{"id":"a"}"#).says("reading the sheet A");
    read(workbook(&[("A", data("a")), ("Shop", data("s"))], "")).has(r#"{"id":"s"}"#);
    let two = workbook(&[notes.clone(), ("A", data("a")), ("B", data("b"))], "");
    read(&two).is_refused("--sheet must be one of A, B");
    let with_sheet = |name: &str| read_with(&two, &Options { sheet: Some(name.to_owned()), ..options() });
    with_sheet("b").has(r#"{"id":"b"}"#);
    with_sheet("2").has(r#"{"id":"a"}"#);
    with_sheet("C").is_refused("it has no sheet C");
    read(workbook(&[notes], "")).is_refused("the key id is missing");
}

#[test]
fn formulas_without_results_and_errors_are_named() {
    read(one_sheet(&[&["id", "n"], &["a", "<c><f>1+1</f><v></v></c>"]]))
        .says("line 2, column 2 has a formula without");
    let saved = read(one_sheet(&[&["id", "n"], &["a", "<c><f>1+1</f><v>2</v></c>"]]));
    assert_eq!(saved.has(r#"{"id":"a","n":2}"#).notices, [""; 0]);
    read(one_sheet(&[&["id", "n"], &["a", "#1"], &["b", r#"<c t="e"><v>#DIV/0!</v></c>"#]]))
        .says("\"#DIV/0!\" in line 3");
}

#[test]
fn a_bad_row_becomes_csv() {
    let outcome = read(one_sheet(&[&["id", "text", "n"], &["", "x, \"y\""], &["a", "z", "#1"]]));
    let [(Origin { text, header: Some(header), .. }, _)] = &outcome.bad[..] else { panic!("{outcome:?}") };
    read([header, &b"\nb"[..], text].concat()).has(r#"{"id":"b","text":"x, \"y\""}"#);
}

#[test]
fn workbooks_are_held_to_the_limits() {
    let limits =
        Limits { entry_bytes: 100_000, resident_bytes: 100_000, unpacked_bytes: 400_000, unpacked_ratio: 0 };
    let read = |file| read_with(file, &Options { limits, ..options() });
    read(workbook(&[], &"<si><t>x</t></si>".repeat(2000))).is_refused("save it as CSV");
    read(one_sheet(&[&[&"x".repeat(300_000)]])).is_refused("a row of more than the limit");
    read(one_sheet(&[&["id"][..]; 10_000])).is_refused("unpacks to more than");
    read(one_sheet(&[&["id"]])[..200].to_vec()).is_refused("damaged");
}

#[test]
fn merged_cells_give_each_row_their_value() {
    let rows: &[&[&str]] = &[&["Teams"], &["id", "team"], &["a", "blue"], &["b"], &["c"]];
    let ranges = r#"<mergeCells><mergeCell ref="A1:B1"/><mergeCell ref="B3:B4"/></mergeCells></worksheet>"#;
    read(workbook(&[("Data", sheet(rows).replace("</worksheet>", ranges))], ""))
        .has("{\"id\":\"a\",\"team\":\"blue\"}\n{\"id\":\"b\",\"team\":\"blue\"}\n{\"id\":\"c\"}")
        .says("line 3, column 2 is a merged cell");
}

#[test]
fn a_note_below_an_empty_row_is_left_out() {
    read(one_sheet(&[&["id", "n"], &["a", "#1"], &[], &["As of: last May"]]))
        .has(r#"{"id":"a","n":1}"#)
        .says("line 4");
}

#[test]
fn the_two_headers_of_a_part_may_have_different_times() {
    let mut file = one_sheet(&[&["id"], &["a"]]);
    file[10] ^= 1;
    read(file).has(r#"{"id":"a"}"#);
}

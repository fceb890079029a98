//! CSV: layouts, encodings and types.

use super::*;

const TWO: &str = r#"{"id":"a","name":"Ada, Countess","n":1}
{"id":"b","name":"Bo","n":2}"#;

#[test]
fn every_layout_gives_the_same_items() {
    for text in [
        "id,name,n\na,\"Ada, Countess\",1\nb,Bo,2\n",
        "id,name,n\ra,\"Ada, Countess\",1\rb,Bo,2",
        "id;name;n\r\na;Ada, Countess;1\r\nb;Bo;2\r\n\x1a",
        "id\tname\tn\na\tAda, Countess\t1\nb\tBo\t2\n",
        "id|name|n\na|Ada, Countess|1\nb|Bo|2\n",
        "sep=:\nid:name:n\na:Ada, Countess:1\nb:Bo:2\n",
        "#TYPE System.Object\n\"id\",\"name\",\"n\"\n\"a\",\"Ada, Countess\",\"1\"\n\"b\",\"Bo\",\"2\"\n",
        "Customers; all of them,,\n,,\nid,name,n\na,\"Ada, Countess\",1\nb,Bo,2\n",
        "# Exported: today\n# Source: here\nid;name;n\na;Ada, Countess;1\nb;Bo;2\n",
        "Details;;Values\nid;name;n\na;Ada, Countess;1\nb;Bo;2\n",
        "Key;id\nid;name;n\na;Ada, Countess;1\nb;Bo;2\n",
        "id;name;n\n\na;Ada, Countess;1\n   \n;;\nb;Bo;2\n;;\n",
        ";id;;name;n;\n;a;;Ada, Countess;1;\n;b;;Bo;2\n",
        ";id;name;n\n0;a;Ada, Countess;1\n7;b;Bo;2\n",
        "id;name;n\na;Ada, Countess;1\n\u{feff}id;name;n\nb;Bo;2\n",
        "id, name, n\na, \"Ada, Countess\" , 1\n b , Bo, 2\n",
        "ID ;name;n\na;Ada, Countess;1\nb;Bo;2\n",
        "id;name;n\nstring;string;int\na;Ada, Countess;1\nb;Bo;2\n",
        "\"id (S)\";\"name (S)\";\"n (N)\"\na;Ada, Countess;1\nb;Bo;2\n",
        "id;name;n\na;Ada, Countess;1\nb;Bo;2\nTotal;;3\n",
    ] {
        let outcome = read(text);
        assert_eq!((outcome.fault(), outcome.items), (None, items(TWO)), "{text}");
    }
}

#[test]
fn what_is_left_out_or_changed_is_said() {
    read("Report\nid,n\na,1").says("the header is in line 2").says("Report");
    read(",id\n0,a").says("column 1 has no name");
    read("Id\na").says("the column Id is the key id");
    read("id,n\na,1\nid,n").says("line 3 repeats the header");
    read("id,n\na,1\nb,2\nSum:,3").says("line 4 has the totals");
    read("id,t\na, x").has(r#"{"id":"a","t":"x"}"#).says("--keep-spaces");
}

#[test]
fn what_only_resembles_decoration_is_data() {
    read("id,n\na,1\ntotal,5").has("{\"id\":\"a\",\"n\":1}\n{\"id\":\"total\",\"n\":5}");
    read("id,t\n#a,\" x \"").has(r##"{"id":"#a","t":" x "}"##);
    read("id,t\ndate,int\ntime,text")
        .has("{\"id\":\"date\",\"t\":\"int\"}\n{\"id\":\"time\",\"t\":\"text\"}");
    read_with("id,t\na, x", &Options { keep_spaces: true, ..options() }).has(r#"{"id":"a","t":" x"}"#);
    read("code,state\n1,WA\n2,ID\n3,OR").is_refused("the key id is missing; the header has code, state");
}

#[test]
fn other_delimiters_may_be_in_names() {
    read("id\tcity, state, zip\na\tAustin, TX, 7").has(r#"{"id":"a","city, state, zip":"Austin, TX, 7"}"#);
    read("in|out;id\nx|y;a").has(r#"{"id":"a","in|out":"x|y"}"#);
    read("id,a;b;c\nx,1;2;3").has(r#"{"id":"x","a;b;c":"1;2;3"}"#);
    read("id,x;id\na,1;b").is_refused("--delimiter decides");
    read("id:n\na:1").is_refused("--delimiter");
    read_with("id:n\na:1", &Options { delimiter: Some(b':'), ..options() }).has(r#"{"id":"a","n":1}"#);
}

#[test]
fn stray_quotes_in_tsv_are_text() {
    read("id\tt\na\t\"Big\" Ada\nb\t\"open\nc\t5\" disk\nd\t\"x\"\"\ny\"").has(
        r#"{"id":"a","t":"\"Big\" Ada"}
            {"id":"b","t":"\"open"}
            {"id":"c","t":"5\" disk"}
            {"id":"d","t":"x\"\ny"}"#,
    );
    let doubtful = "id\tt\na\t\"open\nb\t5\"\n";
    read(doubtful).is_refused("--no-quotes");
    read_with(doubtful, &Options { no_quotes: true, ..options() }).has(
        r#"{"id":"a","t":"\"open"}
        {"id":"b","t":"5\""}"#,
    );
}

#[test]
fn broken_tables_are_refused_with_their_place() {
    read("id,a\r\n\r\n1,2,3\r\n").is_refused("line 3, column 3: the header has 2 fields, and this row 3");
    read("id,a\r1\r").is_refused("line 2, column 2: the header has 2 fields, and this row 1");
    read("id,a\n1,\"x\n2,\"y\n").is_refused("line 2, column 2: the quotation mark");
    read("id,,a\n1,x,2").is_refused("column 2 has values, but no name");
    read("id,a,a\n1,2,3").is_refused("two columns of the header (line 1) are named a");
    read("id,a\n1,x\na,id\ny,2").fails_with("line 3 is the header again, in another order");
    read("id,weight\n,kg\na,1").fails_with("line 2, column 1: the key id is missing");
    read("Please sign in").is_refused("the key id is missing");
    read("```csv\nid\na\n```").is_refused("Markdown");
    for empty in ["", "\n\n", "id,a\n", ",,\n"] {
        read(empty).has("");
    }
}

#[test]
fn an_encoding_is_utf_8_or_marked_or_named() {
    let (text, expected) = ("id\tname\r\na\tZoë à 5 €\r\n", r#"{"id":"a","name":"Zoë à 5 €"}"#);
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let encoded = |mark: &str| format!("{mark}{text}").encode_utf16().flat_map(order).collect::<Vec<_>>();
        read(encoded("\u{feff}")).has(expected);
        read(encoded("")).is_refused("--encoding");
    }
    let encoded = |encoding: &'static Encoding, text: &str| encoding.encode(text).0.into_owned();
    for (encoding, word) in [
        ("windows-1252", "Zoë à"),
        ("windows-1251", "Москва"),
        ("cp1250", "Łódź"),
        ("shift_jis", "東京表"),
        ("gbk", "北京"),
    ] {
        let encoding = parse_encoding(encoding).unwrap();
        let file = encoded(encoding, &format!("id\n{word}"));
        read(&file).is_refused("--encoding");
        read_with(&file, &Options { encoding: Some(encoding), ..options() })
            .has(&format!(r#"{{"id":"{word}"}}"#));
    }
    read(["id\nZoë\nMünchen\nZo".as_bytes(), b"\xeb\n"].concat())
        .fails_with("line 4, column 3: this is not UTF-8");
    read(b"\xff\xfei\0d\0\n\0a").is_refused("cut off");
}

#[test]
fn a_character_may_span_two_chunks_and_an_error_counts_the_lines_of_all() {
    let file = |tail: &[u8]| [b"id\n", "\r\n".repeat(32_765).as_bytes(), b"aa", tail].concat();
    read(file("ë".as_bytes())).has(r#"{"id":"aaë"}"#);
    read(file(b"\r\n\r\n\xeb\n")).fails_with("line 32769, column 1: this is not UTF-8");
}

/// Reads a column `name`, and returns its values as the elements of a JSON array.
fn column(name: &str, delimiter: char, cells: &[&str], options: &Options) -> Outcome {
    let rows: String =
        cells.iter().map(|cell| format!("a{delimiter}\"{}\"\n", cell.replace('"', "\"\""))).collect();
    read_with(format!("id{delimiter}{name}\n{rows}"), options)
}

#[track_caller]
fn assert_values(outcome: &Outcome, name: &str, expected: &str) {
    let values = outcome.items.iter().filter_map(|item| item.get(name).cloned()).collect();
    assert_eq!(
        (outcome.fault(), watertable_core::model::AttributeValue::L(values)),
        (None, parse_value(expected, false).unwrap())
    );
}

#[test]
fn types_are_guessed_and_explained() {
    let cases: [(char, &[&str], &str, &str); 32] = [
        (',', &["1", "-2.5", "1E+03", "−4"], "[1,-2.5,1000,-4]", "--type x:S"),
        (',', &["TRUE", "false"], "[true,false]", "true or false"),
        (
            ',',
            &["10115", "01067"],
            r#"["10115","01067"]"#,
            "\"01067\" in line 3 begins with a zero --type x:N",
        ),
        (',', &["+4930", "12E3"], r#"["+4930","12E3"]"#, "plus sign"),
        (',', &["1", "n/a"], r#"["1","n/a"]"#, "\"n/a\" in line 3 is not a number"),
        (',', &["=\"0107\"", "=\"1\""], r#"["0107","1"]"#, "zero"),
        (',', &["171 555 123"], r#"["171 555 123"]"#, "telephone"),
        (';', &["7,25", "12"], "[7.25,12]", "--decimal comma"),
        (';', &["1.234,5", "12.000"], "[1234.5,12000]", "--decimal comma"),
        (';', &["1\u{a0}234,5", "1 000,5"], "[1234.5,1000.5]", "is 1234.5"),
        (';', &["1'234.5"], "[1234.5]", "numbers"),
        (';', &["1.234.567", "950"], "[1234567,950]", "is 1234567"),
        (';', &["192.168.100.200"], r#"["192.168.100.200"]"#, "may be a list or a code"),
        (';', &["7,25", "7.25"], r#"["7,25","7.25"]"#, "different decimal marks"),
        (',', &["1,234.5", "12,000"], "[1234.5,12000]", "--decimal point"),
        (',', &["1,234", "950"], "[1234,950]", "\"1,234\" in line 2 is 1234 (--decimal point)"),
        (',', &["1.234", "5.678"], "[1.234,5.678]", "is 1.234 (--decimal point)"),
        (',', &["7,25", "3,50"], "[7.25,3.5]", "--decimal comma"),
        (',', &["1,2", "3,4"], r#"["1,2","3,4"]"#, "may be a list"),
        ('\t', &["0.125", "12.000"], "[0.125,12]", "numbers"),
        (',', &["1.1", "1.10", "2"], r#"["1.1","1.10","2"]"#, "would be one number"),
        (',', &["7.1", "7.10", "7.45"], r#"["7.1","7.10","7.45"]"#, "would be one number"),
        (',', &["1.2", "1.10", "-0.5"], "[1.2,1.1,-0.5]", "numbers"),
        (',', &["1.10", "2.5"], r#"["1.10","2.5"]"#, "looks like a version"),
        (',', &["3.9", "3.10", "4.00"], r#"["3.9","3.10","4.00"]"#, "\"3.10\" in line 3 beside"),
        (',', &["1.10", "2.25"], "[1.1,2.25]", "\"1.10\" in line 2 is 1.1"),
        (',', &["2", "2.0"], r#"["2","2.0"]"#, "would be one number"),
        (';', &["7,1", "7,10"], r#"["7,1","7,10"]"#, "would be one number"),
        (',', &["2", "3.00", "4.0"], "[2,3,4]", "numbers"),
        (
            ',',
            &[r#"[{"S":"x"},{"N":"2"}]"#, r#"{"S":{"BOOL":true}}"#, "[]", "text"],
            r#"[["x",2],{"S":true},[],"text"]"#,
            "typed JSON",
        ),
        (',', &[r#"{"n":"1"}"#, "[1]"], r#"["{\"n\":\"1\"}","[1]"]"#, "--type x:JSON"),
        (',', &[""], "[]", "empty in the sample"),
    ];
    for (delimiter, cells, expected, reason) in cases {
        assert_values(column("x", delimiter, cells, &options()).says(reason), "x", expected);
    }
    assert_values(&column("unit_price", ',', &["1.2", "1.10"], &options()), "unit_price", "[1.2,1.1]");
    assert_values(
        &column("appVersion", ',', &["1.10", "2.5"], &options()),
        "appVersion",
        r#"["1.10","2.5"]"#,
    );
}

#[test]
fn ambiguous_numbers_need_another_column_or_the_flag() {
    let cases: [(char, &[&str]); 5] = [
        (';', &["1.234"]),
        (';', &["1,234"]),
        ('\t', &["1,234"]),
        (',', &["12.000", "950"]),
        ('\t', &["12.000"]),
    ];
    for (delimiter, cells) in cases {
        column("x", delimiter, cells, &options()).is_refused("column x").is_refused("--decimal comma");
    }
    for (decimal, expected) in [(Decimal::Point, "[12]"), (Decimal::Comma, "[12000]")] {
        assert_values(
            &column("x", ';', &["12.000"], &Options { decimal: Some(decimal), ..options() }),
            "x",
            expected,
        );
    }
    read("id;count;price\na;12.000;7,25").has(r#"{"id":"a","count":12000,"price":7.25}"#).says("is 12000");
    read("id;count;price\na;12.000;7.25").has(r#"{"id":"a","count":12,"price":7.25}"#).says("is 12 ");
    read("id;count;a;b\na;12.000;7.25;7,25").is_refused("column count");
}

#[test]
fn rows_after_the_sample_are_not_misread() {
    let late = |delimiter, last| column("x", delimiter, &[&["1"; 1001][..], &[last]].concat(), &options());
    late(';', "12.000").fails_with("line 1003, column 2: x: \"12.000\" is 12 with --decimal point");
    late(',', "01067").fails_with("--type x:S takes any text");
    late(',', "1.0").fails_with("would be one number").fails_with("--type x:S");
    late(',', "1,2").fails_with("--decimal point");
    assert_eq!(late(';', "7,25").items.last(), items(r#"{"id":"a","x":7.25}"#).last());
}

#[test]
fn flags_decide_types() {
    let types = ["a:S", "b:B", "c:JSON", "d:N"].map(|text| parse_column(text).unwrap()).into();
    let options = Options { types, missing: vec!["n/a".into()], ..options() };
    read_with("id;a;b;c;d;e\nx;7;3q0=;[1];01,5;n/a", &options)
        .has(r#"{"id":{"S":"x"},"a":{"S":"7"},"b":{"B":"3q0="},"c":{"L":[{"N":"1"}]},"d":{"N":"1.5"}}"#);
    read_with("id,A\nx,1", &options).is_refused("no column a, which --type names");
}

#[test]
fn a_bad_row_is_read_again_with_the_types_of_its_file() {
    let outcome = read("Title\nID;zip;count;price\na;01067;950;7,25\n;10115;12.000;3\n");
    let [(Origin { text, header: Some(header), .. }, _)] = &outcome.bad[..] else { panic!("{outcome:?}") };
    read([header, &b"\nb"[..], text].concat()).has(r#"{"id":"b","zip":"10115","count":12000,"price":3}"#);
}

#[test]
fn without_a_key_the_fullest_early_row_is_the_header() {
    read_with("Report;;\nid;name;n\na;Ada, Countess;1\nb;Bo;2\n", &Options { key: None, ..options() })
        .has(TWO);
}

fn read_folder(files: &[&str]) -> Outcome {
    let folder = tempfile::tempdir().unwrap();
    for (number, content) in files.iter().enumerate() {
        std::fs::write(folder.path().join(format!("{number}.csv")), content).unwrap();
    }
    read_source(&Source::find(folder.path(), &options().table).unwrap(), &options())
}

#[test]
fn a_guess_holds_for_all_files_of_a_folder() {
    read_folder(&["id,kg\na,\"0,75\"", "id,kg\nb,\"2,125\""])
        .has("{\"id\":\"a\",\"kg\":0.75}\n{\"id\":\"b\",\"kg\":2.125}");
    read_folder(&["id;kg\na;0,75", "id;km\nb;2,125"])
        .has("{\"id\":\"a\",\"kg\":0.75}\n{\"id\":\"b\",\"km\":2.125}");
    read_folder(&["id,kg\na,\"2,125\"", "id,kg\nb,\"0,75\""])
        .fails_with("1.csv: line 2")
        .fails_with("--decimal point");
    read_folder(&["id,release\na,2.4", "id,release\nb,2.40"]).fails_with("\"2.40\" looks like a version");
    read_folder(&["id;kg\na;0,75", "id,kg\nb,2.125"]).fails_with("seems to have a decimal point");
    read_folder(&["id,n\na,", "id,n\nb,4"]).has("{\"id\":\"a\"}\n{\"id\":\"b\",\"n\":4}");
}

#[test]
fn what_the_sample_leaves_open_is_decided_once() {
    let late = |delimiter, first, last: &[&str]| {
        column("x", delimiter, &[&[first; 1001][..], last].concat(), &options())
    };
    let last = |outcome: &Outcome, value: &str| {
        assert_eq!(
            (outcome.fault(), outcome.items.last()),
            (None, items(&format!(r#"{{"id":"a","x":{value}}}"#)).last())
        );
    };
    last(late(',', "", &["2.5"]).says("column x is N, as its first value is \"2.5\" in line 1003"), "2.5");
    last(&late(',', "", &["TRUE"]), "true");
    last(&late(',', "", &["007", "8"]), "\"8\"");
    late(',', "", &["2.5", "none"]).fails_with("--type x:S takes any text");
    last(late(';', "1", &["7,25", "1,500"]).says("(--decimal comma)"), "1.5");
    late(';', "1", &["7,25", "7.25"]).fails_with("--decimal comma");
    late(',', "3.9", &["3.10"]).fails_with("\"3.10\" looks like a version");
    last(&late(',', "3.95", &["3.10"]), "3.1");
    late(',', "3", &["3.9", "3.10"]).fails_with("\"3.10\" looks like a version");
    late(',', "", &["3.10", "3.1"]).fails_with("\"3.1\" looks like a version");
    let weights = format!("id,kg,tare\n{}a,1,\"1,250\"", "a,\"0,5\",\n".repeat(1001));
    assert_eq!(read(weights).items.last(), items(r#"{"id":"a","kg":1,"tare":1.25}"#).last());
    late(',', "7", &["204,205"]).fails_with("may be a list");
}

#[test]
fn notes_and_totals_below_a_table_are_left_out() {
    let one = r#"{"id":"a","n":2}"#;
    read("id,n\na,2\n\nSource: the census,\nprovisional,")
        .has(one)
        .says("line 4 begins notes")
        .says("the census");
    read("id,n\na,2\n* without the islands").has(one).says("line 3 begins notes");
    read("id,n,unit\na,1,kg\nb,2,kg\nTotal,3,kg").says("line 4 has the totals");
    read("id,n,unit\na,1,kg\nb,2,Kg\nTotal,3,kg").says("line 4 has the totals");
    read("id,n,unit\na,1,kg\nid,n,unit\nb,2,kg\nTotal,3,kg").says("line 5 has the totals");
    read("id,n,unit\na,1,kg\nb,2,kg\nTotal,3,kg\n\nSource: census,,see p. 3").says("line 4 has the totals");
    assert_eq!(read("id,n,country\na,1,DE\nb,2,FR\nTotal,3,FR").items.len(), 3);
    read("n,unit,id\n1,kg,a\n2,kg,b\n3,kg,Total").says("line 4 has the totals");
    read("id,n\na,1 kg\nb,2 kg\nTotal,3 kg").says("line 4 has the totals");
    read("id,n\na,$1.50\nb,$2.00\nTotal,$3.50").says("line 4 has the totals");
    assert_eq!(read("id,n\na,1 kg\nb,2 kg\nTotal,4 kg").items.len(), 3);
    assert_eq!(read("id,kind,n\na,part,1\nb,part,2\nc,sum,3").items.len(), 3);
    assert_eq!(read("id,kind,n\n1,part,5\n2,part,6\n3,total,9").items.len(), 3);
    let company = "id,rank\nShell,1\nBP,2\nTotal,3\nEni,9";
    read(company).says("unless --keep-totals");
    assert_eq!(read_with(company, &Options { keep_totals: true, ..options() }).items.len(), 4);
    read_with("id,zip\nBP,2022\nTotal,03033", &Options { keep_totals: true, ..options() })
        .has("{\"id\":\"BP\",\"zip\":\"2022\"}\n{\"id\":\"Total\",\"zip\":\"03033\"}");
    read("id,n,share\na,2,\nTotal,2,100 %").has(one).says("line 3 has the totals");
    read("id,n\na,2\n\nb,").has(&format!("{one}\n{{\"id\":\"b\"}}"));
    read("id,n\n\nRio de Janeiro,\na,2").has(&format!("{{\"id\":\"Rio de Janeiro\"}}\n{one}"));
    assert_eq!(read("id,n\na,2\n\nRio de Janeiro,\nLima,\nQuito,").items.len(), 4);
    let lone = "id,n\na,2\nRio de Janeiro\nLima";
    read(lone).says("these 2 rows are left out, unless --lone-keys");
    assert_eq!(read_with(lone, &Options { lone_keys: true, ..options() }).items.len(), 3);
    read("id,n\nThe northern region:\na,2").fails_with("line 2").fails_with("--skip-bad");
}

#[test]
fn a_row_may_end_early_unless_the_file_ends_in_it() {
    let item = r#"{"id":"a","n":1}"#;
    read("id,n,t\na,1\n").has(item).says("line 2 has fewer fields");
    read("id,n,t\r\na,1\r\n").has(item);
    read("id,n,t\na,1").fails_with("cut off").fails_with("--partial");
    read_with("id,n,t\na,1", &Options { allows_partial: true, ..options() }).has(item);
}

#[test]
fn a_flag_names_a_column_or_leaves_it_out() {
    let with = |flag: &str| Options { names: [parse_column_name(flag).unwrap()].into(), ..options() };
    read("id,t,t\na,x,y").is_refused("--column 3=NAME");
    read_with("id,t,t\na,x,y", &with("3=u")).has(r#"{"id":"a","t":"x","u":"y"}"#);
    read_with("id,t,t\na,x,y", &with("3=")).has(r#"{"id":"a","t":"x"}"#);
    read(",n\nUlm,1").is_refused("--column NUMBER=NAME");
    read_with(",n\nUlm,1", &with("1=id")).has(r#"{"id":"Ulm","n":1}"#);
    read("id\na,more").is_refused("--column 2=");
    read_with("id,n\na,1,more", &with("3=t")).has(r#"{"id":"a","n":1,"t":"more"}"#);
    assert!(parse_column_name("0=a").is_err());
}

#[test]
fn a_header_may_declare_sets_and_null() {
    read("id (S);a (SS);b (NS);c (NULL)\nk;\"{ \"\"p\"\", \"\"q\"\" }\";{ 1, 2 };true")
        .has(r#"{"id":{"S":"k"},"a":{"SS":["p","q"]},"b":{"NS":["1","2"]},"c":{"NULL":true}}"#);
    read("id (S);a (SS)\nk;p").is_refused("--type a:S");
}

#[test]
fn the_vector_of_an_index_is_read_as_a_list_and_checked() {
    let options = Options { vectors: [("v".to_owned(), 2)].into(), ..options() };
    read_with("id;v\na;[0.5, 1]", &options).has(r#"{"id":"a","v":[0.5,1]}"#);
    read_with("id;v\na;[0.5]", &options).fails_with("must be a list of 2 numbers");
}

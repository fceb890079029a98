//! JSON and Ion: dialects, wrappers and faults.

use super::*;

const TWO: &str = "{\"id\":\"a\",\"n\":1}\n{\"id\":\"b\"}";
const TYPED: &str = r#"{"id":{"S":"a"},"n":{"N":"1"}},{"id":{"S":"b"}}"#;
const PLAIN: &str = r#"{"id":"a","n":1},{"id":"b"}"#;

/// Limits under which a wrapper of a few hundred KB does not fit the buffer.
fn small_window() -> Options {
    Options { limits: Limits { entry_bytes: 64 * 1024, ..Limits::COMMAND }, ..options() }
}

#[test]
fn every_shape_gives_the_same_items() {
    for text in [
        format!("[{PLAIN},]"),
        format!("// seed\n/* {{ */ [ # two\r{PLAIN}] // end"),
        "{\"id\":\"a\",\"n\":1,},\r\n\u{feff}{\"id\":\"b\"},\n".to_owned(),
        format!(r#"{{"$metadata":{{"httpStatusCode":200}},"Items":[{TYPED}],"Count":2,"Other":1}}"#),
        format!(r#"{{"Items":[]}} {{"Items":[{PLAIN}],"ConsumedCapacity":null}}"#),
        format!(r#"[{{"Items":[{TYPED}],"Count":2}},{{"Items":[]}}]"#),
        format!(r#"{{"Responses":{{"other":[],"shop":[{TYPED}]}},"UnprocessedKeys":{{}}}}"#),
        r#"{"Responses":[{"Item":{"id":{"S":"a"},"n":{"N":"1"}}},{"Item":{"id":{"S":"b"}}}]}"#.to_owned(),
        r#"{"Item":{"id":"a","n":1},"ConsumedCapacity":{"CapacityUnits":1}} {"$metadata":{},"Item":{"id":"b"}}"#.to_owned(),
        format!(r#"{{"total":2,"links":[{{"rel":"next"}}],"data":[{PLAIN}]}}"#),
        format!(r#"{{"data":{{"users":[{TYPED}]}}}}"#),
        format!(r#"{{"posts":[{{"id":"x"}}],"shop":[{PLAIN}]}}"#),
        r#"{"id":{"s":"a"},"n":{"n":"1","s":null}} {"id":{"s":"b"}}"#.to_owned(),
        "$ion_1_0 {Item:{id:\"a\",n:1.}}\n$ion_1_0 {Item:{'id':\"b\"}}".to_owned(),
    ] {
        let outcome = read(&text);
        assert_eq!((outcome.fault(), outcome.items), (None, items(TWO)), "{text}");
    }
}

#[test]
fn all_types_arrive_from_each_dialect() {
    let expected = r#"{"id":{"S":"é😀\n"},"n":{"N":"-600"},"b":{"B":"//8="},"t":{"BOOL":true},"z":{"NULL":true},"l":{"L":[{"M":{"a b":{"N":"0.5"}}}]},"ss":{"SS":["x"]},"ns":{"NS":["1","2"]},"bs":{"BS":["AQ=="]}}"#;
    read(expected).has(expected);
    read(r#"{"id":{"s":"\u00e9\ud83d\ude00\n"},"n":{"n":"-6e2"},"b":{"b":"//8="},"t":{"bOOL":true},"z":{"nULLValue":true},"l":{"l":[{"m":{"a b":{"n":".5"}}}]},"ss":{"sS":["x"]},"ns":{"nS":["1","2"]},"bs":{"bS":["AQ=="]}}"#)
        .has(expected);
    read(r#"$ion_1_0 {Item:{id:"\xe9\U0001f600\n",n:-6d2,b:{{ //8= }},t:true,z:null,l:[{'a b':5d-1}],ss:$dynamodb_SS::["x"],ns:$dynamodb_NS::[1.,2.],bs:$dynamodb_BS::[{{AQ==}}]}}"#)
        .has(expected);
}

#[test]
fn mongodbs_types_become_dynamodbs() {
    read(r#"{"id":{"$oid":"01ab"},"at":{"$date":{"$numberLong":"1767225600500"}},"n":[{"$numberDecimal":"1.50"}],"b":{"$binary":{"base64":"AQ==","subType":"00"}},"m":{"$other":1}}"#)
        .has(r#"{"id":{"S":"01ab"},"at":{"S":"2026-01-01T00:00:00.500Z"},"n":{"L":[{"N":"1.5"}]},"b":{"B":"AQ=="},"m":{"M":{"$other":{"N":"1"}}}}"#)
        .says("MongoDB");
    read(r#"{"id":"a","n":{"$numberDouble":"NaN"}}"#).is_refused("attribute n: NaN: not a number");
}

#[test]
fn an_item_stays_whole_whatever_it_resembles() {
    for item in [
        r#"{"id":"a","Items":[{"id":"b"}],"Item":{"id":"c"}}"#,
        r#"{"id":"a","typed":{"S":"x"}}"#,
        r#"{"id":"a","m":{"$serde_json::private::Number":"1"}}"#,
    ] {
        read(item).has(item);
    }
    read("{\"children\":[{\"id\":\"c\"}]}\n{\"id\":\"a\"}")
        .fails_with("line 1, column 1: the key id is missing");
}

#[test]
fn increments_put_and_delete() {
    let json = r#"{"Metadata":{},"Keys":{"id":{"S":"a"}},"NewImage":{"id":{"S":"a"}}} {"Metadata":{},"Keys":{"id":{"S":"b"}},"OldImage":{}}"#;
    let ion = r#"$ion_1_0 {Record:{Keys:{id:"a"},Metadata:{},NewImage:{id:"a"}}} $ion_1_0 {Record:{Keys:{id:"b"},Metadata:{}}}"#;
    for text in [json, ion] {
        assert_eq!(read(text).has(r#"{"id":"a"}"#).deleted, items(r#"{"id":"b"}"#));
    }
}

#[test]
fn a_model_of_workbench_has_a_schema_and_facets() {
    let key = r#"{"PartitionKey":{"AttributeName":"id","AttributeType":"S"}}"#;
    let model = |other: &str| {
        format!(
            r#"{{"ModelName":"m","DataModel":[{{"TableName":"teas","TableFacets":[{{"TableData":[{TYPED}]}}],"TableData":[],"KeyAttributes":{key},
            "GlobalSecondaryIndexes":[{{"IndexName":"again","KeyAttributes":{key},"Projection":{{"ProjectionType":"KEYS_ONLY"}}}}]}}{other}]}}"#
        )
    };
    let outcome = read_with(model(""), &Options { key: None, ..options() });
    let schema = outcome.has(TWO).schema.clone().unwrap();
    assert_eq!((Some(schema.key), schema.indexes[0].name.as_str()), (options().key, "again"));
    read(model(r#",{"TableName":"cups"}"#)).is_refused("--table must be one of teas, cups");
}

#[test]
fn one_page_of_any_program_is_refused() {
    let page = |member: &str| read(format!(r#"{{"data":[{{"id":"a"}}],{member}}}"#));
    for more in [
        r#""next":"/users?page=2""#,
        r#""nextPageToken":"x""#,
        r#""next_page":2"#,
        r#""has_more":true"#,
        r#""@odata.nextLink":"x""#,
        r#""lastEvaluatedKey":{"id":"a"}"#,
        r#""meta":{"paging":{"next_cursor":"x"}}"#,
    ] {
        page(more).fails_with("--partial");
    }
    for last in [r#""next":null"#, r#""next_cursor":"""#, r#""has_more":false"#, r#""links":{"self":"x"}"#] {
        assert_eq!(page(last).error, None, "{last}");
    }
}

#[test]
fn doubts_are_named() {
    read(r#"{"posts":[{"id":"x"}],"users":[{"id":"y"}]}"#).is_refused("--table must be one of posts, users");
    read(r#"{"data":[{"id":"x"}]}"#).says("the items are those in \"data\"");
    let first_page = r#"{"Items":[],"LastEvaluatedKey":{"id":{"S":"a"}}}"#;
    read(first_page).is_refused("--partial");
    read(format!(r#"{first_page}{{"Items":[{{"id":{{"S":"b"}}}}]}}"#)).has(r#"{"id":"b"}"#);
    assert_eq!(read(r#"{"Items":[],"NextToken":"x"} {"Items":[]}"#).notices, [""; 0]);
    assert!(read("{\"a\":1}\n{\"b\":2}").error.unwrap().contains("none of its items has the key id"));
    read("{\"id\":\"a\"} /* {\"id\":\"b\"}").fails_with("comment at its end is not closed");
    for (text, fault) in [
        ("{\"id\":\"a\",\"n\":NaN}", "line 1, column 15: not JSON: NaN"),
        ("{'id':'a'}", "double quotation marks"),
        ("{\"id\":\"a\",\"zip\":01067}", "does not begin with 0"),
        ("{\"id\":\"\\ud800\"}", "invalid escape"),
        ("{\"Items\":[{\"id\":\"a\"}", "does not end"),
        ("$ion_1_0 {Item:{id:\"a\",at:2026-01-01T}}", "not a number"),
    ] {
        read(text).is_refused(fault);
    }
}

#[test]
fn reading_goes_on_after_a_broken_value() {
    for (text, bad) in [
        ("{\"id\":\"cut\",\n{\"id\":\"a\"}", "1:12 {\"id\":\"cut\","),
        ("{\"id\":\"x\n{\"id\":\"a\"}", "1:7 {\"id\":\"x"),
        (
            "{\"id\":\"x\"},\"b\":[\n  {\"id\":\"y\"}\n]}\n{\"id\":\"a\"}",
            "1:11 {\"id\":\"x\"},\"b\":[\n  {\"id\":\"y\"}\n]}",
        ),
        ("{\"id\":\"a\"}\nno\n", "2:1 no"),
        ("[\n  {\"id\" 1},\n  {\"id\":\"a\"}]", "2:9 {\"id\" 1}"),
        ("[{\"id\":\"a\"},7]", "1:13 7"),
        ("$ion_1_0 {Item:{id:\n$ion_1_0 {Item:{id:\"a\"}}", "1:19 {Item:{id:"),
    ] {
        let outcome = read(text);
        let found = outcome.bad.iter().map(|(Origin { place, text, .. }, _)| {
            format!("{}:{} {}", place.line, place.column, String::from_utf8_lossy(text))
        });
        assert_eq!(
            (found.collect::<Vec<_>>(), &outcome.items),
            (vec![bad.to_owned()], &items(r#"{"id":"a"}"#))
        );
    }
}

#[test]
fn wrappers_may_be_larger_than_the_buffer() {
    let many = vec![PLAIN; 10_000].join(",\n");
    let read = |before: &str, after: &str| read_with(format!("{before}[{many}]{after}"), &small_window());
    for (before, after) in [
        ("", ""),
        (r#"{"Items":"#, r#","Count":2}"#),
        (r#"{"Responses":{"shop":"#, "}}"),
        (r#"{"data":{"list":"#, "},\"c\":1}"),
    ] {
        let outcome = read(before, after);
        assert_eq!((outcome.fault(), outcome.items.len()), (None, 20_000), "{before}");
    }
    read(r#"{"Items":"#, r#","NextToken":"x"}"#).fails_with("--partial");
    for after in [r#","Count":2"#, r#","id":"a"}"#, r#","more":[{"id":"a"}]}"#] {
        read(r#"{"Items":"#, after).fails_with("line 10000: the items are followed by more");
    }
}

#[test]
fn the_escapes_of_ion_are_none_in_json() {
    read(r#"{"id":"a","t":"D:\video"}"#).is_refused("column 18: not JSON: invalid escape");
    read(r#"{"id":"a","t":"D:\\video\n"}"#).has(r#"{"id":"a","t":"D:\\video\u000a"}"#);
}

#[test]
fn a_wrapper_may_have_no_items() {
    read(r#"{"page":1,"results":[]}"#).has("").says("\"results\"");
    read(r#"{"response":{"docs":[]}}"#).has("");
    read(r#"{"name":"Ada","tags":[]}"#).is_refused("the key id is missing");
    read(r#"{"data":[],"rows":[{"ID":"a"}]}"#).is_refused("the key id is missing");
}

#[test]
fn of_a_repeated_member_the_last_counts() {
    read(r#"{"id":"a","x":1,"x":2}"#).has(r#"{"id":"a","x":2}"#).says("line 1 has a name twice");
    read(r#"{"id":"a","m":{"x":1,"x":2}}"#).says("line 1 has a name twice");
}

#[test]
fn a_model_may_be_loosely_typed_and_keeps_its_indexes() {
    let key = |name| format!(r#"{{"PartitionKey":{{"AttributeName":"{name}","AttributeType":"S"}}}}"#);
    let model = |key: &str, value: &str| {
        let index = format!(
            r#"{{"IndexName":"by_t","KeyAttributes":{key},"Projection":{{"ProjectionType":"ALL"}}}}"#
        );
        read(format!(
            r#"{{"ModelName":"m","DataModel":[{{"TableName":"shop","KeyAttributes":{key},"GlobalSecondaryIndexes":[{index}],
                "TableData":[{{"id":{{"S":"a"}},"v":{value}}}]}}]}}"#
        ))
    };
    let outcome = model(&key("id"), r#"{"M":{"n":7,"t":{"S":"x"}}}"#);
    outcome.has(r#"{"id":"a","v":{"n":7,"t":"x"}}"#).says("without a type");
    assert_eq!(outcome.schema.map(|schema| schema.indexes.len()), Some(1));
    model(&key("id"), r#"{"M":{"M":{"n":{"N":"7"}}}}"#).has(r#"{"id":"a","v":{"n":7}}"#);
    model(&key("id"), r#"{"M":{"M":{"N":"7"}}}"#).has(r#"{"id":"a","v":{"M":7}}"#);
    model(&key("other"), r#"{"N":"7"}"#).says("its index by_t is left out");
}

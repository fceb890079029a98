use serde_json::json;

use super::*;

const HEAD: &str = "
Parameters:
  Stage: {Type: String, Default: dev, AllowedValues: [dev, prod]}
  Teams: {Type: CommaDelimitedList, Default: 'red, blue'}
  Unset: {Type: String}
Mappings:
  Sizes: {dev: {name: small}}
Conditions:
  IsProd: !Equals [!Ref Stage, prod]
  IsEither: !Or [!Condition IsProd, !Not [!Condition IsProd]]
  Circle: !Not [!Condition Circle]
Resources:
  Role: {Type: AWS::IAM::Role, Properties: {Anything: !Transform [x]}}
  Other: {Type: AWS::Serverless::SimpleTable}
  Gone: {Type: AWS::Serverless::SimpleTable, Condition: IsProd}
  Table:
    Type: AWS::Serverless::SimpleTable
    Properties:
";

fn name(expression: &str) -> Result<String, Fault> {
    read(&format!("{HEAD}      TableName: {expression}\n"), &Inputs::default())
        .map(|mut it| it.tables.remove(1).name)
}

#[test]
fn intrinsic_functions_are_evaluated() {
    for (expression, expected) in [
        ("!Sub '${AWS::StackName}-${Stage}-${!kept}'", "local-dev-${kept}"),
        (
            "!Sub ['${a}-${Other.Arn}', {a: !Ref Other}]",
            "Other-arn:aws:dynamodb:us-east-1:000000000000:table/Other",
        ),
        ("!Join ['.', !Ref Teams]", "red.blue"),
        ("{'Fn::Select': [2, {'Fn::Split': ['/', {'Fn::GetAtt': [Other, StreamArn]}]}]}", "stream"),
        ("!FindInMap [Sizes, !Ref Stage, name]", "small"),
        ("!FindInMap [Sizes, prod, name, {DefaultValue: usual}]", "usual"),
        ("!If [IsEither, yes, !Ref Unset]", "yes"),
        ("!If [IsProd, named, !Ref 'AWS::NoValue']", "Table"),
        ("007", "007"),
    ] {
        assert_eq!(name(expression).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn an_alias_or_a_version_stands_for_its_function() {
    for function in [
        "!Ref Live",
        "!Ref Handler.Alias",
        "!GetAtt Live.AliasArn",
        "!GetAtt Latest.FunctionArn",
        "!Sub '${Handler}:${Latest.Version}'",
        "!Join ['', [!Select [6, !Split [':', !Ref Live]], ':live']]",
        "!Join [':', [!Ref Handler, !Select [7, !Split [':', !Ref Latest]]]]",
    ] {
        let text = format!(
            "Resources:
  Table: {{Type: AWS::Serverless::SimpleTable}}
  Handler: {{Type: AWS::Lambda::Function}}
  Live: {{Type: AWS::Lambda::Alias, Properties: {{Name: live, FunctionName: !GetAtt Handler.Arn}}}}
  Latest: {{Type: AWS::Lambda::Version, Properties: {{FunctionName: !Ref Handler}}}}
  Mapping:
    Type: AWS::Lambda::EventSourceMapping
    Properties:
      EventSourceArn: arn:aws:dynamodb:us-east-1:000000000000:table/elsewhere/stream/latest
      StartingPosition: LATEST
      FunctionName: {function}"
        );
        let found = read(&text, &Inputs::default()).map(|mut it| it.triggers.remove(0).function);
        assert_eq!(found.as_deref(), Ok("Handler"), "{function}");
    }
}

#[test]
fn a_fault_has_its_line() {
    for (expression, line, words) in [
        ("!Ref Nothing", 19, "no parameter or resource Nothing"),
        ("!Ref Unset", 5, "give --parameter Unset=VALUE"),
        ("!Ref Gone", 19, "because of its condition"),
        ("!Ref Table", 19, "refers to itself"),
        ("!If [Circle, a, b]", 11, "refers to itself"),
        ("!ImportValue shared", 19, "give --parameter shared=VALUE"),
        ("Other", 16, "another table is named Other"),
        ("a\n      Colour: red", 20, "no property Colour"),
        ("a\n      TableName: b", 20, "occurs twice"),
        ("[a", 20, "expected"),
    ] {
        let fault = name(expression).expect_err(expression);
        assert!(fault.line == line && fault.message.contains(words), "{expression}: {fault:?}");
    }
}

#[test]
fn a_template_cannot_take_much_memory() {
    let lines = (0..40).map(|n| format!("a{}: &a{0} [*a{n}, *a{n}]\n", n + 1));
    let aliases = format!("a0: &a0 x\n{}", lines.collect::<String>());
    let table = |n| {
        format!(
            "  T{n}: {{Type: AWS::DynamoDB::Table, Properties: {{TableName: !Sub '${{T{0}}}${{T{0}}}'}}}}\n",
            n + 1
        )
    };
    let references = format!("Resources:\n{}  T40: {{Type: X}}", (0..40).map(table).collect::<String>());
    for (text, words) in [(aliases, "too large"), (references, "too much"), ("- ".repeat(500), "too deeply")]
    {
        let fault = read(&text, &Inputs::default()).expect_err(words);
        assert!(fault.message.contains(words), "{fault:?}");
    }
}

#[test]
fn a_mapping_in_json_reaches_its_function_through_an_alias() {
    let template = json!({ "Resources": {
        "Orders": { "Type": "AWS::DynamoDB::GlobalTable", "Properties": {
            "StreamSpecification": { "StreamViewType": "KEYS_ONLY" },
            "Replicas": [{ "Region": "a", "DeletionProtectionEnabled": true }, { "Region": "b" }],
        } },
        "Mailer": { "Type": "AWS::Lambda::Function" },
        "Live": { "Type": "AWS::Lambda::Alias", "Properties": { "FunctionName": { "Ref": "Mailer" } } },
        "Queue": { "Type": "AWS::SQS::Queue" },
        "OfQueue": { "Type": "AWS::Lambda::EventSourceMapping", "Properties": { "EventSourceArn": { "Fn::GetAtt": "Queue.Arn" } } },
        "OfOrders": { "Type": "AWS::Lambda::EventSourceMapping", "Properties": {
            "EventSourceArn": { "Fn::GetAtt": ["Orders", "StreamArn"] }, "FunctionName": { "Ref": "Live" }, "BatchSize": "7",
            "DestinationConfig": { "OnFailure": { "Destination": { "Fn::GetAtt": "Queue.Arn" } } },
        } },
    } });
    let inputs = Inputs { stack: Some("shop".to_owned()), ..Inputs::default() };
    let wanted = read(&format!("{template:#}").replace("  ", "\t"), &inputs).expect("a template");
    let [trigger] = &wanted.triggers[..] else { panic!("{wanted:?}") };
    assert_eq!(
        (&*trigger.table, &*trigger.function, &trigger.settings["BatchSize"]),
        ("shop-Orders", "Mailer", &json!(7))
    );
    assert_eq!(
        wanted.tables.iter().map(|it| &it.name).collect::<Vec<_>>(),
        ["shop-Orders", "Queue-failures"]
    );
    assert_eq!(wanted.tables[0].create["DeletionProtectionEnabled"], true);
    assert_eq!((wanted.left_alone.len(), wanted.warnings.len()), (4, 2));
}

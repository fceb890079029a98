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
        ("!If [IsEither, Yes, !Ref Unset]", "true"),
        ("'Yes'", "Yes"),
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
        ("a\n      BilingMode: red", 20, "no property BilingMode, but BillingMode"),
        ("'{{resolve:ssm:/name}}'", 19, "give --parameter ssm:/name=VALUE"),
        ("a\n      PrimaryKey: {Name: mail}", 16, "needs a Name and a Type"),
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
    let list = format!(
        "Parameters: {{L: {{Type: CommaDelimitedList, Default: '{}'}}}}\nResources:\n  T: {{Type: AWS::DynamoDB::Table, Properties: {{Tags: [{}]}}}}",
        "a,".repeat(10_000),
        "!Ref L, ".repeat(1000)
    );
    let id: String = (0..30).map(|n| format!("${{X{n}}}")).collect();
    let nested = (0..30).fold(format!("{{'{id}': {{Type: AWS::DynamoDB::Table}}}}"), |inner, n| {
        format!("{{'Fn::ForEach::L{n}': [X{n}, [a, b], {inner}]}}")
    });
    let loops = format!("Resources: {nested}");
    for (text, words) in [
        (list, "too much"),
        (loops, "too much"),
        (aliases, "too large"),
        (references, "too much"),
        ("- ".repeat(500), "too deeply"),
    ] {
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

fn read_with(text: &str, parameters: &[(&str, &str)]) -> Result<Wanted, Fault> {
    let parameters = parameters.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    read(text, &Inputs { parameters, ..Inputs::default() })
}

fn names(wanted: &Wanted) -> Vec<&str> {
    wanted.tables.iter().map(|table| &*table.name).collect()
}

fn warns(wanted: &Wanted, words: &str) -> bool {
    wanted.warnings.iter().any(|warning| warning.message.contains(words))
}

#[test]
fn yaml_is_read_as_cloudformation_reads_it() {
    let text = "
Parameters:
  Keep: {Type: String, AllowedValues: [yes, no]}
Mappings:
  Names: {True: {table: kept}}
Conditions:
  IsKept: !Equals [!Ref Keep, On]
Resources:
  Code:
    Type: AWS::Lambda::Function
    Properties:
      ZipFile: |
        rows: [
      Layers: [
      'a]', # [
      b
      ]
      Layers: []
  Table:
    Type: AWS::Serverless::SimpleTable
    Condition: IsKept
    Properties:
      TableName: !FindInMap [Names, !Ref Keep, table]
      PrimaryKey: {
        Name: N, Type: Number
      }";
    let wanted = read_with(text, &[("Keep", "yes")]).unwrap();
    assert_eq!((names(&wanted), wanted.tables[0].line), (vec!["kept"], 19));
    assert_eq!(wanted.tables[0].create["KeySchema"][0]["AttributeName"], "N");
    assert!(warns(&wanted, "Layers occurs twice"));
    assert!(read_with(text, &[("Keep", "no")]).unwrap().tables.is_empty());
}

#[test]
fn json_has_its_own_escapes_and_its_lines() {
    let text = r#"{"Resources": {
        "T": {"Type": "AWS::Serverless::SimpleTable", "Properties": {"Tags": {"mood": "\ud83d\ude00\/"}}},
        "U": {"Type": "AWS::Serverless::SimpleTable", "Properties": {"TableName": {"Ref": "Name"}}}
    }, "Parameters": {"Name": {"Type": "String"}}}"#;
    assert_eq!(read_with(text, &[("Name", "users")]).unwrap().tables[0].create["Tags"][0]["Value"], "😀/");
    assert_eq!(read_with(text, &[]).unwrap_err().line, 4);
    assert!(
        read_with("{\n\"Resources\": {]}", &[])
            .is_err_and(|fault| fault.line == 2 && fault.message.contains("not JSON"))
    );
}

#[test]
fn loops_are_unrolled() {
    let text = "
Parameters:
  Teams: {Type: CommaDelimitedList, Default: 'red-1,blue'}
Conditions:
  Fn::ForEach::Wanted: [Team, !Ref Teams, {'Has&{Team}': !Not [!Equals [!Ref Team, blue]]}]
Resources:
  Fn::ForEach::Topics: [Name, !Ref Unknown, {'Topic${Name}': {Type: AWS::SNS::Topic}}]
  Fn::ForEach::Teams:
    - Team
    - !Ref Teams
    - Fn::ForEach::Kinds:
        - Kind
        - [Open, Done]
        - '${Kind}&{Team}':
            Type: AWS::Serverless::SimpleTable
            Condition: !Sub 'Has&{Team}'
            Properties: {TableName: !Sub '${Team}.${Kind}.${AWS::Region}'}";
    let wanted = read_with(text, &[]).unwrap();
    assert_eq!(names(&wanted), ["red-1.Open.us-east-1", "red-1.Done.us-east-1"]);
    assert_eq!(wanted.tables[0].id, "Openred1");
    assert!(
        read_with(&text.replace("AWS::SNS::Topic", "AWS::DynamoDB::Table"), &[])
            .unwrap_err()
            .message
            .contains("Unknown")
    );
}

#[test]
fn only_what_has_an_effect_needs_a_value() {
    let text = "
Resources:
  Shared: {Type: AWS::CloudFormation::Stack}
  Worker: {Type: AWS::Lambda::Function, Condition: Undefined}
  Queue: {Type: AWS::Lambda::EventSourceMapping, Properties: {EventSourceArn: !ImportValue queue}}
  Table:
    Type: AWS::DynamoDB::Table
    Properties:
      BillingMode: PAY_PER_REQUEST
      ProvisionedThroughput: {ReadCapacityUnits: 0, WriteCapacityUnits: 0}
      SSESpecification: {SSEEnabled: true, KMSMasterKeyId: !ImportValue key}
      StreamSpecification: {StreamViewType: KEYS_ONLY}
      Tags: [{Key: cost, Value: '{{resolve:ssm:/cost}}'}, {Key: team, Value: red}]
  Feed:
    Type: AWS::Lambda::EventSourceMapping
    Properties:
      EventSourceArn: !GetAtt Shared.Outputs.StreamArn
      FunctionName: !Sub '{{resolve:ssm:/${AWS::Region}/function}}'
      StartingPosition: LATEST
      DestinationConfig: {OnFailure: {Destination: !ImportValue queue}}
      FilterCriteria: {Filters: [{Pattern: {'Fn::ToJsonString': {n: [5, '5', false, null], r: !Ref 'AWS::Region'}}}]}";
    let function = ("ssm:/us-east-1/function", "feed");
    assert!(
        read_with(text, &[function])
            .unwrap_err()
            .message
            .contains("--parameter Shared.Outputs.StreamArn=VALUE")
    );
    let wanted =
        read_with(text, &[function, ("Shared.Outputs.StreamArn", "arn:aws:dynamodb:r:1:table/far/stream/1")])
            .unwrap();
    let [trigger] = &wanted.triggers[..] else { panic!("{wanted:?}") };
    assert_eq!(
        (&*trigger.table, &*trigger.function, names(&wanted)),
        ("far", "feed", vec!["Table", "Feed-failures"])
    );
    assert_eq!(
        trigger.settings["FilterCriteria"]["Filters"][0]["Pattern"],
        r#"{"n":[5,"5",false,null],"r":"us-east-1"}"#
    );
    let create = &wanted.tables[0].create;
    assert_eq!(
        (&create["Tags"], create.get("ProvisionedThroughput")),
        (&json!([{ "Key": "team", "Value": "red" }]), None)
    );
    assert!(
        warns(&wanted, "a tag is left out")
            && warns(&wanted, "the name of the key is left out")
            && !warns(&wanted, "no parameter of")
    );
}

#[test]
fn what_is_given_in_vain_is_named() {
    let text = format!("{HEAD}      TableName: orders");
    assert!(warns(&read_with(&text, &[("Stag", "prod")]).unwrap(), "--parameter Stag is no parameter"));
    assert!(read_with(&text, &[("STAGE", "prod")]).unwrap_err().message.contains("spelt Stage"));
    assert_eq!(read_with(&text, &[("Unset", "a"), ("AWS::Region", "b")]).unwrap().warnings, []);
    assert!(
        read_with("service: shop\nprovider: {name: aws}", &[])
            .unwrap_err()
            .message
            .contains("serverless package")
    );
}

#[test]
fn every_property_that_is_left_out_is_named() {
    let text = "
Resources:
  Notes:
    Type: AWS::DynamoDB::Table
    Properties:
      TextIndexes: [{IndexName: !Ref Unknown}]
      StreamSpecification: {StreamViewType: NEW_IMAGE, ResourcePolicy: {}}
      GlobalSecondaryIndexes: [{IndexName: abc, Sharding: 4}]
  Mails:
    Type: AWS::Lambda::EventSourceMapping
    Properties: {EventSourceArn: !GetAtt Notes.StreamArn, FunctionName: f, StartingPosition: LATEST, Pollers: 2}
";
    let warnings = read_with(text, &[]).unwrap().warnings;
    let expected = [
        (6, "Notes: TextIndexes is left out"),
        (7, "Notes: ResourcePolicy in StreamSpecification is left out"),
        (8, "Notes: Sharding in GlobalSecondaryIndexes is left out"),
        (11, "Mails: Pollers is left out"),
    ];
    assert_eq!(Vec::from_iter(warnings.iter().map(|warning| (warning.line, &*warning.message))), expected);
}

#[test]
fn a_quoted_text_may_go_on_at_any_indentation() {
    for quoted in [
        "'one [\n      it''s\ntwo'",
        "\"one [\n      it's\n  two\"",
        "!Sub \"one [\\\n      \\ it's\n\\x74wo\"",
        "!Join ['', ['one [\n   it''s\n two']]",
    ] {
        let text = format!(
            "Description: of the\n  '90s\nResources:\n  T:\n    Type: AWS::DynamoDB::Table\n    Properties:\n      TableName: {quoted}\n      TableClass: c\n"
        );
        let wanted = read_with(&text, &[]).unwrap_or_else(|fault| panic!("{text}: {fault:?}"));
        assert_eq!(
            (&*wanted.tables[0].name, &wanted.tables[0].create["TableClass"]),
            ("one [ it's two", &"c".into())
        );
    }
}

#[test]
fn unknown_members_are_named_and_removed_at_every_depth() {
    let text = "
Resources:
  Notes:
    Type: AWS::DynamoDB::Table
    Properties:
      LocalSecondaryIndexes: [{IndexName: abc, Projection: {ProjectionType: ALL, Depth: 2}}]
      OnDemandThroughput: {MaxReadRequestUnits: 5, Burst: 7}
";
    let wanted = read_with(text, &[]).unwrap();
    assert!(warns(&wanted, "Depth in Projection is left out"));
    assert!(warns(&wanted, "Burst in OnDemandThroughput is left out"));
    assert_eq!(wanted.tables[0].create["OnDemandThroughput"], json!({ "MaxReadRequestUnits": 5 }));
    let misspelt = read_with(&text.replace("ProjectionType", "ProjectionTypes"), &[]).unwrap_err();
    assert_eq!(misspelt.message, "Notes: Projection has no property ProjectionTypes, but ProjectionType");
}

#[test]
fn the_attributes_of_an_unknown_kind_of_index_are_left_out_with_it() {
    let text = "
Resources:
  Notes:
    Type: AWS::DynamoDB::Table
    Properties:
      KeySchema: [{AttributeName: id, KeyType: HASH}]
      AttributeDefinitions: [{AttributeName: id, AttributeType: S}, {AttributeName: words, AttributeType: S}]
      TextIndexes: [{IndexName: abc, Attribute: words}]
";
    let create = &read_with(text, &[]).unwrap().tables[0].create;
    assert_eq!(create["AttributeDefinitions"], json!([{ "AttributeName": "id", "AttributeType": "S" }]));
}

#[test]
fn no_deny_of_a_resource_policy_is_left_out() {
    let read = |properties: &str| {
        let policy =
            "ResourcePolicy: {PolicyDocument: {Statement: [{Effect: Deny, Resource: !GetAtt Notes.Arn}]}}";
        let properties = properties.replace("POLICY", policy);
        read_with(
            &format!("Resources: {{Notes: {{Type: AWS::DynamoDB::Table, Properties: {{{properties}}}}}}}"),
            &[],
        )
    };
    let policy = read("POLICY").unwrap().tables[0].policy.clone().unwrap();
    assert!(policy["Statement"][0]["Resource"].as_str().unwrap().ends_with(":table/Notes"));
    assert!(read("StreamSpecification: {StreamViewType: KEYS_ONLY, POLICY}").is_err());
    assert!(read("ResourcePolicy: !ImportValue policy").is_err());
}

const CALLED: &str = "
Parameters: { Stage: { Type: String } }
Conditions: { Always: !Equals [a, a] }
Resources:
  Verify:
    Type: AWS::Serverless::Function
    Properties:
      Runtime: python3.14
      Events: { Changes: { Type: DynamoDB, Properties: { Stream: 'arn:aws:dynamodb:r:1:table/users/stream/1' } } }
";

#[test]
fn conditions_count_anywhere_around_the_variables_of_a_function() {
    let forms = [
        "!If [Always, { Variables: { X: x } }, !Ref AWS::NoValue]",
        "{ Variables: !If [Always, { X: x }, !Ref AWS::NoValue] }",
        "{ Variables: { X: x, Y: !If [Always, !Ref AWS::NoValue, y] } }",
    ];
    for form in forms {
        let wanted = read_with(&format!("{CALLED}      Environment: {form}"), &[]).expect(form);
        assert_eq!(wanted.functions[0].environment, [("X".to_owned(), "x".to_owned())].into(), "{form}");
    }
}

#[test]
fn a_limit_that_cannot_be_evaluated_stops_only_the_running_of_its_function() {
    let text = format!("{CALLED}      Timeout: !Ref Stage\n      AutoPublishAlias: !Ref Stage");
    let wanted = read_with(&text, &[]).expect("the trigger can be made");
    assert!(warns(&wanted, "Timeout is left out") && warns(&wanted, "AutoPublishAlias is left out"));
    wanted.functions[0].code.as_ref().expect_err("its timeout is not known");
}

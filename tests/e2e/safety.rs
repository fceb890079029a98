//! A command that cannot do the right thing refuses, and changes nothing.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, run_in, until};
use crate::support::sample;

/// Runs a command without a terminal, and checks its exit code and a part of its output. Returns all of that.
#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, words: &str) -> String {
    let endpoint = format!("http://{}", cluster.nodes[0].address);
    let arguments: Vec<&str> = line.split(' ').chain(["--endpoint", &endpoint]).collect();
    let (status, said) = run_in(cluster.root(), &arguments);
    assert!(status.code() == Some(code) && said.contains(words), "`{line}` ends with {status}: {said}");
    said
}

async fn with_table() -> Cluster {
    let cluster = Cluster::start(1).await;
    expect(&cluster, "table create users --key id:S --stream NEW_AND_OLD_IMAGES", 0, "");
    cluster
}

fn write(cluster: &Cluster, name: &str, content: impl AsRef<[u8]>) {
    fs::write(cluster.root().join(name), content).expect("it is written");
}

/// A template with the table `users`, which has these further properties.
fn users_template(mut properties: Value) -> String {
    properties["TableName"] = "users".into();
    properties["BillingMode"] = "PAY_PER_REQUEST".into();
    properties["KeySchema"] = json!([{ "AttributeName": "id", "KeyType": "HASH" }]);
    properties["AttributeDefinitions"] = json!([{ "AttributeName": "id", "AttributeType": "S" }]);
    json!({ "Resources": { "Users": { "Type": "AWS::DynamoDB::Table", "Properties": properties } } })
        .to_string()
}

#[expect(clippy::disallowed_methods, reason = "expiry and undo are about the time of day")]
fn now_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_millis()
}

#[tokio::test]
async fn what_cannot_be_undone_needs_consent() {
    let cluster = with_table().await;
    let (past, future) = (now_ms() / 1000 - 60, now_ms() / 1000 + 3600);
    expect(&cluster, &format!(r#"item put users {{"id":"a","created":{past},"expires":{future}}}"#), 0, "");
    expect(&cluster, "consumer read users index --until-idle", 0, "");
    expect(&cluster, "backup enable users", 0, "can be restored");
    expect(&cluster, "backup create users monthly", 0, "");
    for (line, loss) in [
        ("table delete users", "deletes table users"),
        ("table ttl users created", "1 would be deleted at once"),
        ("stream disable users", "consumer index"),
        ("backup delete monthly", "deletes backup monthly"),
        ("backup disable users", "deletes the history"),
        ("backup reset", "cannot be undone"),
    ] {
        assert!(expect(&cluster, line, 1, loss).contains("--yes"), "{line}");
    }
    expect(&cluster, "table ttl users expires", 0, "expires");
    expect(&cluster, r#"item get users {"id":"a"}"#, 0, "created");
    expect(&cluster, "table delete users --yes", 0, "is deleted");
}

#[tokio::test]
async fn a_template_takes_no_protection_away_without_consent() {
    let cluster = Cluster::start(1).await;
    let template = |is_on: bool| {
        users_template(json!({
            "DeletionProtectionEnabled": is_on,
            "PointInTimeRecoverySpecification": { "PointInTimeRecoveryEnabled": is_on },
        }))
    };
    write(&cluster, "template.json", template(true));
    expect(&cluster, "apply template.json", 0, "");
    write(&cluster, "template.json", template(false));
    assert!(expect(&cluster, "apply template.json", 1, "deletion protection").contains("all its history"));
    expect(&cluster, "apply template.json --yes", 0, "turn off point-in-time recovery");
}

#[tokio::test]
async fn a_template_takes_no_deny_away_without_consent() {
    let cluster = Cluster::start(1).await;
    let write_template = |denied: &[&str]| {
        let deny = |action| json!({ "Effect": "Deny", "Principal": "*", "Action": action, "Resource": "*" });
        let document = json!({ "Statement": Vec::from_iter(denied.iter().map(deny)) });
        write(
            &cluster,
            "template.json",
            users_template(json!({ "ResourcePolicy": { "PolicyDocument": document } })),
        );
    };
    let steps: [(&[&str], _); 3] =
        [(&["dynamodb:Scan"], 0), (&["dynamodb:Scan", "dynamodb:Query"], 0), (&["dynamodb:Query"], 1)];
    for (denied, code) in steps {
        write_template(denied);
        expect(&cluster, "apply template.json", code, "");
    }
    expect(&cluster, "apply template.json --yes", 0, "loses a Deny");

    write(&cluster, "template.json", users_template(json!({})));
    expect(&cluster, "apply template.json", 1, "loses a Deny");
    expect(&cluster, "apply template.json --yes", 0, "delete the policy of users");
    expect(&cluster, "item scan users", 0, "");
    expect(&cluster, "apply template.json", 0, "Nothing is to be changed");
}

#[tokio::test]
async fn a_node_that_applies_a_template_keeps_the_old_time_to_live_if_it_may_not_set_the_new_one() {
    let mut cluster = with_table().await;
    expect(&cluster, &format!(r#"item put users {{"id":"a","created":{}}}"#, now_ms() / 1000 - 60), 0, "");
    expect(&cluster, "table ttl users expires", 0, "");
    let properties = json!({
        "TimeToLiveSpecification": { "Enabled": true, "AttributeName": "created" },
        "PointInTimeRecoverySpecification": { "PointInTimeRecoveryEnabled": true },
    });
    write(&cluster, "template.json", users_template(properties));
    cluster.kill(0);
    let template = cluster.root().join("template.json").display().to_string();
    cluster.nodes[0].flags.extend(["--apply".to_owned(), template]);
    cluster.start_all().await;
    let describe = |operation| cluster.nodes[0].dynamodb(operation, r#"{"TableName":"users"}"#).1;
    // This is the last step of the template.
    let is_applied = || describe("DescribeContinuousBackups").to_string().contains("RecoveryPeriodInDays");
    until("it is applied", async || is_applied().then_some(())).await;
    assert_eq!(describe("DescribeTimeToLive")["TimeToLiveDescription"]["AttributeName"], "expires");
}

#[tokio::test]
async fn a_recovered_node_does_not_give_way_to_a_node_that_it_has_left_out() {
    let mut cluster = Cluster::start(3).await;
    expect(&cluster, "table create users --key id:S", 0, "");
    (0..3).for_each(|node| cluster.kill(node));
    let data = cluster.nodes[0].data.display().to_string();
    let left_out = cluster.nodes[1].address.clone();
    let (status, said) = run_in(cluster.root(), &["recover", "--data", &data, "--yes"]);
    assert!(status.success(), "{said}");
    cluster.nodes[1].start(&[]);
    cluster.nodes[0].start(&["--join", &left_out]);
    until("the other cluster being seen", async || {
        cluster.nodes[0].log().contains("ANOTHER CLUSTER").then_some(())
    })
    .await;
    expect(&cluster, r#"item put users {"id":"a"}"#, 0, "");
}

#[tokio::test]
async fn a_first_node_on_an_empty_disk_takes_no_table() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(0);
    fs::remove_dir_all(&cluster.nodes[0].data).expect("it is removed");
    cluster.nodes[0].start(&[]);
    let create = [
        "table",
        "create",
        "lost",
        "--key",
        "id:S",
        "--timeout",
        "200ms",
        "--endpoint",
        &cluster.nodes[0].address,
    ];
    until("the node stopping", async || {
        assert!(!run_in(cluster.root(), &create).0.success());
        cluster.nodes[0].log().contains("is a cluster of its own").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_second_undo_does_not_bring_the_damage_back() {
    let cluster = with_table().await;
    let put_price =
        |price: u32| expect(&cluster, &format!(r#"item put users {{"id":"a","price":{price}}}"#), 0, "");
    // A time between the changes so far and the next one.
    let next_moment = async || {
        let moment_ms = now_ms() + 1;
        until("the clock moving on", async || (now_ms() > moment_ms).then_some(())).await;
        format!("{}Z", watertable_core::stream::label_of(moment_ms as u64))
    };
    put_price(12);
    let before_damage = next_moment().await;
    put_price(0);
    let after_damage = next_moment().await;
    expect(&cluster, &format!("undo users --from {before_damage} --yes"), 0, "");
    expect(&cluster, &format!("undo users --from {after_damage} --yes"), 2, "--revert-undo");
    expect(&cluster, r#"item get users {"id":"a"} --output json"#, 0, r#""price":12"#);
    let records = expect(&cluster, "consumer read users all --until-idle --output json", 0, "");
    assert!(!records.contains(r#""name":"""#), "the mark of the undo is shown: {records}");
    expect(&cluster, &format!("undo users --from {after_damage} --revert-undo --yes"), 0, "");
    expect(&cluster, r#"item get users {"id":"a"} --output json"#, 0, r#""price":0"#);
}

#[tokio::test]
async fn flags_only_narrow_a_key_and_the_last_key_stays() {
    let cluster = with_table().await;
    expect(&cluster, "table create salaries --key id:S", 0, "");
    let admin = format!("--access-key {}", expect(&cluster, "key create admin --quiet", 0, "").trim());
    let shop = expect(&cluster, &format!("key create shop --table users --quiet {admin}"), 0, "");
    let shop = format!("--access-key {}", shop.trim());
    expect(&cluster, &format!("key policy shop --read-only {admin}"), 0, "changed");
    expect(&cluster, &format!("key policy shop --table salaries {admin}"), 2, "--replace");
    expect(&cluster, &format!("item scan users {shop}"), 0, "");
    for line in ["item scan salaries", r#"item put users {"id":"a"}"#] {
        expect(&cluster, &format!("{line} {shop}"), 2, "not authorized");
    }
    expect(&cluster, &format!("key policy shop --table salaries --replace {admin}"), 0, "changed");
    expect(&cluster, &format!("item scan salaries {shop}"), 0, "");

    expect(
        &cluster,
        &format!("key policy shop --table salaries --table users --replace {admin}"),
        0,
        "changed",
    );
    expect(&cluster, &format!("key policy shop --table users {admin}"), 0, "changed");
    expect(&cluster, &format!("key policy shop --table salaries {admin}"), 2, "--replace");

    expect(&cluster, &format!("key policy shop --replace {admin}"), 2, "");
    expect(&cluster, &format!("item scan salaries {shop}"), 2, "not authorized");

    expect(&cluster, &format!("key rotate shop {admin}"), 0, "the old secret works for");
    expect(&cluster, &format!("key rotate shop {admin}"), 1, "still works until");
    expect(&cluster, &format!("key delete admin {admin}"), 1, "may do everything");
    expect(&cluster, &format!("key delete shop {admin}"), 0, "deleted");
    expect(&cluster, &format!("key delete admin {admin}"), 1, "last access key");
    expect(&cluster, &format!("key delete admin --yes {admin}"), 0, "deleted");
}

#[tokio::test]
async fn a_restored_table_has_its_policy_and_no_policy_allows_everyone() {
    let cluster = with_table().await;
    let arn = |table: &str| format!("arn:aws:dynamodb:us-east-1:000000000000:table/{table}");
    let put_policy = |effect: &str| {
        let statement = json!({ "Effect": effect, "Principal": "*", "Action": "dynamodb:Scan", "Resource": arn("users") });
        let request =
            json!({ "ResourceArn": arn("users"), "Policy": json!({ "Statement": statement }).to_string() });
        cluster.nodes[0].dynamodb("PutResourcePolicy", &request.to_string()).0
    };
    // The backup is older than the policy.
    expect(&cluster, "backup create users", 0, "");
    assert_eq!((put_policy("Allow"), put_policy("Deny")), (400, 200));
    expect(&cluster, "restore --backup users --to copy", 0, "");
    let (_, backups) = cluster.nodes[0].dynamodb("ListBackups", "{}");
    let request =
        json!({ "BackupArn": backups["BackupSummaries"][0]["BackupArn"], "TargetTableName": "by-api" });
    assert_eq!(cluster.nodes[0].dynamodb("RestoreTableFromBackup", &request.to_string()).0, 200);
    for table in ["copy", "by-api"] {
        let request = json!({ "ResourceArn": arn(table) }).to_string();
        let (_, found) = cluster.nodes[0].dynamodb("GetResourcePolicy", &request);
        assert!(found["Policy"].as_str().is_some_and(|policy| policy.contains(&arn(table))), "{found}");
    }
}

fn create_encrypted(cluster: &Cluster) -> (u16, Value) {
    let request = json!({
        "TableName": "patients", "BillingMode": "PAY_PER_REQUEST", "SSESpecification": { "Enabled": true },
        "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
    });
    cluster.nodes[0].dynamodb("CreateTable", &request.to_string())
}

#[tokio::test]
async fn encryption_that_is_asked_for_is_there_or_the_request_fails() {
    let mut cluster = Cluster::start(1).await;
    let (status, refusal) = create_encrypted(&cluster);
    assert!(status == 400 && refusal.to_string().contains("--encrypted-volume"), "{refusal}");
    cluster.kill(0);
    cluster.nodes[0].flags.push("--encrypted-volume".to_owned());
    cluster.start_all().await;
    assert_eq!(create_encrypted(&cluster).0, 200);
    expect(&cluster, "backup enable patients", 0, "");
    let own_archive = cluster.nodes[0].data.join("archive").display().to_string();
    let (status, said) = run_in(cluster.root(), &["backup", "drill", "patients", "--archive", &own_archive]);
    assert!(status.success(), "{said}");

    // A shared archive without a key would have the items in the clear.
    let mut exposed = Cluster::start(1).await;
    exposed.kill(0);
    let archive = exposed.root().join("shared").display().to_string();
    exposed.nodes[0].flags.extend(["--encrypted-volume".to_owned(), "--archive".to_owned(), archive]);
    exposed.start_all().await;
    assert!(create_encrypted(&exposed).1.to_string().contains("--archive-key"));

    let (status, said) = cluster.stranger().run_to_end(&["--join", &cluster.nodes[0].address]);
    assert!(!status.success() && said.contains("would store it in the clear"), "{said}");
}

#[tokio::test]
async fn a_request_that_a_proxy_has_forwarded_is_not_local() {
    let cluster = Cluster::start(1).await;
    let status = |header: &str| cluster.nodes[0].dynamodb_once(header, "ListTables", "{}").0;
    assert_eq!(status(""), 200);
    for header in
        ["Forwarded: for=192.0.2.1", "X-Forwarded-For: 192.0.2.1", "X-Real-IP: 192.0.2.1", "Via: 1.1 proxy"]
    {
        assert_eq!(status(&format!("{header}\r\n")), 400, "{header}");
    }
}

#[tokio::test]
async fn two_nodes_keep_two_copies_also_of_an_earlier_table() {
    let mut cluster = with_table().await;
    cluster.join();
    cluster.ready().await;
    expect(&cluster, "table create later --key id:S --partitions 2", 0, "");
    let client = cluster.client();
    for name in ["users", "later"] {
        until("two replicas of each partition", async || {
            let table = client.describe_table(&sample::table_name(name)).await.ok()?;
            table.partitions.iter().all(|partition| partition.replicas.len() == 2).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_load_that_would_store_only_a_part_names_its_flag() {
    let cluster = with_table().await;
    write(&cluster, "first.csv", "id,zip\n1,10115\n");
    expect(&cluster, "load users first.csv", 0, "");
    let page =
        json!({ "Items": [{ "id": { "S": "7" } }], "LastEvaluatedKey": { "id": { "S": "7" } } }).to_string();
    // Neither a declared type nor the table's own makes a cell fit.
    for (content, flags) in [("id,zip\n8,01067\n", " --type zip:S"), ("id,zip\n9,\"1,2\"\n", "")] {
        write(&cluster, "file", content);
        expect(&cluster, &format!("load users file{flags}"), 2, "N in the table's items; --mixed-types");
    }
    for (content, flag) in [
        (&b"id,total\n2,10\n2,20\n"[..], "--last-wins"),
        (b"id,name,price\n3,tea,12\n4,sa", "--partial"),
        (page.as_bytes(), "--partial"),
        (br#"{"id": "5", "zip": "01067"}"#, "--mixed-types"),
        (b"id,name\n6,Dvo\xf8\xe1k\n", "--encoding windows-1250"),
    ] {
        write(&cluster, "file", content);
        expect(&cluster, "load users file", 2, flag.split(' ').next().expect("a flag"));
        expect(&cluster, &format!("load users file {flag}"), 0, "");
    }
    expect(&cluster, r#"item get users {"id":"6"}"#, 0, "Dvořák");
}

#[tokio::test]
async fn a_selection_that_would_not_select_is_refused() {
    let cluster = with_table().await;
    let create =
        |filter: &str| format!("trigger create users http://127.0.0.1:9/ --paused --filter {filter}");
    expect(&cluster, &create(r#"{"dynamodb.NewImage.email":[{"exists":false}]}"#), 2, "every record meets");
    let not_own = create(r#"{"writer":{"name":[{"anything-but":["enricher"]}]}}"#);
    expect(&cluster, &not_own, 2, "stream writers users on");
    expect(&cluster, "undo users --from 1m --writer import --yes", 2, "does not record writers");
    expect(&cluster, "stream writers users on", 0, "");
    expect(&cluster, &not_own, 0, "");
}

#[tokio::test]
async fn once_backups_are_enabled_the_archive_alone_restores_the_table() {
    let mut cluster = Cluster::start(1).await;
    let archive = cluster.root().join("shared").display().to_string();
    cluster.kill(0);
    cluster.nodes[0].flags.extend(["--archive".to_owned(), archive.clone()]);
    cluster.start_all().await;
    // Its stream has a history in the archive already, which ends before the window begins.
    expect(&cluster, "table create users --key id:S --stream NEW_IMAGE", 0, "");
    expect(&cluster, r#"item put users {"id":"a"}"#, 0, "");
    expect(&cluster, "backup create users", 0, "");
    expect(&cluster, "backup enable users", 0, "can be restored");
    cluster.kill(0);
    let (status, said) = run_in(cluster.root(), &["backup", "drill", "users", "--archive", &archive]);
    assert!(status.success(), "{said}");
}

#[tokio::test]
async fn a_check_without_evidence_fails() {
    let mut cluster = Cluster::start(3).await;
    expect(&cluster, "table create users --key id:S", 0, "");
    expect(&cluster, r#"item put users {"id":"a"}"#, 0, "");
    expect(&cluster, "stream enable users", 0, "");
    expect(&cluster, "verify users", 1, "nothing could be compared");
    cluster.kill(1);
    cluster.kill(2);
    let status = || run_in(cluster.root(), &["cluster", "status", "--endpoint", &cluster.nodes[0].address]);
    let (status, _) =
        until("a critical state", async || Some(status()).filter(|(_, said)| said.contains("critical")))
            .await;
    assert_eq!(status.code(), Some(1));
}

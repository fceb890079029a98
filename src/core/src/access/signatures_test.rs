//! Tests with signatures made by others: AWS's examples, and botocore.

use super::*;

/// Our signature for one of AWS's examples, which are for other services.
fn published(sent: &Sent, service: &str, signed_headers: &[&str]) -> String {
    let names: Vec<_> = signed_headers.iter().map(|name| (*name).to_owned()).collect();
    let hash = body_hash(&sent.request(), &names).unwrap();
    let canonical = canonical_request(&sent.request(), &parameters(&sent.query), &names, &hash).unwrap();
    let credential = format!("AKIDEXAMPLE/20150830/us-east-1/{service}/aws4_request");
    let date = Timestamp::parse_basic("20150830T123600Z").unwrap();
    let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
    let mac = sign(secret, &Scope::parse(&credential).unwrap(), &date, &canonical);
    format!("{:x}", HexDisplay(&mac.finalize().into_bytes()))
}

#[test]
fn aws_documentation_lists_users() {
    let headers = [
        ("Content-Type", "application/x-www-form-urlencoded; charset=utf-8"),
        ("Host", "iam.amazonaws.com"),
        ("X-Amz-Date", "20150830T123600Z"),
    ];
    let sent = Sent::new("GET", "/", "Action=ListUsers&Version=2010-05-08", &headers, "");
    assert_eq!(
        published(&sent, "iam", &["content-type", "host", "x-amz-date"]),
        "5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7"
    );
    let key = signing_key("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY", "20150830", "us-east-1", "iam");
    let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(key, "c4afb1cc5771d871763a393e44b703571b55cc28424d1a5e86da6ed3c154a4b9");
}

#[test]
fn aws_test_suite() {
    let vanilla = "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31";
    for (name, method, path, query, more, signature) in [
        ("get-vanilla", "GET", "/", "", vec![], vanilla),
        ("get-slash", "GET", "//", "", vec![], vanilla),
        ("get-relative", "GET", "/example/..", "", vec![], vanilla),
        ("get-slash-dot-slash", "GET", "/./", "", vec![], vanilla),
        (
            "get-slashes",
            "GET",
            "//example//",
            "",
            vec![],
            "9a624bd73a37c9a373b5312afbebe7a714a789de108f0bdfe846570885f57e84",
        ),
        (
            "get-space",
            "GET",
            "/example space/",
            "",
            vec![],
            "652487583200325589f1fba4c7e578f72c47cb61beeca81406b39ddec1366741",
        ),
        (
            "get-utf8",
            "GET",
            "/ሴ",
            "",
            vec![],
            "8318018e0b0f223aa2bbf98705b62bb787dc9c0e678f255a891fd03141be5d85",
        ),
        (
            "get-vanilla-query-order-key-case",
            "GET",
            "/",
            "Param2=value2&Param1=value1",
            vec![],
            "b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500",
        ),
        (
            "get-header-key-duplicate",
            "GET",
            "/",
            "",
            vec![("My-Header1", "value2"), ("My-Header1", "value2"), ("My-Header1", "value1")],
            "c9d5ea9f3f72853aea855b47ea873832890dbdd183b4468f858259531a5138ea",
        ),
        (
            "get-header-value-trim",
            "GET",
            "/",
            "",
            vec![("My-Header1", " value1"), ("My-Header2", " \"a   b   c\"")],
            "acc3ed3afb60bb290fc8d2dd0098b9911fcaa05412b367055dee359757a9c736",
        ),
        (
            "post-vanilla",
            "POST",
            "/",
            "",
            vec![],
            "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b",
        ),
    ] {
        let mut headers = vec![("Host", "example.amazonaws.com"), ("X-Amz-Date", "20150830T123600Z")];
        headers.extend(more);
        let sent = Sent::new(method, path, query, &headers, "");
        let mut names: Vec<_> = sent.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(published(&sent, "service", &names), signature, "{name}");
    }
}

#[test]
fn botocore_signs_headers() {
    plain().passes();

    let names = "content-type;host;x-amz-date;x-amz-note;x-amz-security-token;x-amz-target";
    let signature = "214217ec4b06197cde98349414ae3ecbb07cb35a57185963c0dd9136f4ded0cb";
    let headers = [
        ("Content-Type", "application/x-amz-json-1.0"),
        ("X-Amz-Target", "DynamoDB_20120810.GetItem"),
        ("X-Amz-Note", "  two   inner \t runs "),
        ("X-Amz-Note", "and again"),
        ("X-Amz-Date", "20150830T123600Z"),
        ("X-Amz-Security-Token", "FwoGZXIvYXdzE+/=="),
        ("Authorization", &authorization("us-east-1", names, signature)),
        ("Host", "localhost:8000"),
    ];
    Sent::new("POST", "/", "", &headers, BODY).passes();
}

#[test]
fn botocore_signs_the_date_header() {
    let signature = "c49c57e51453edf614c96a2da0c62f71ee552911c19858269838929a1dbdb928";
    let dated = plain()
        .without("x-amz-date")
        .with("Date", "Sun, 30 Aug 2015 12:36:00 -0000")
        .edit("host;x-amz-date", "date;host")
        .edit(PLAIN_SIGNATURE, signature);
    dated.passes();
    // X-Amz-Date wins over Date.
    dated
        .with("X-Amz-Date", "20150830T110000Z")
        .fails(
            "InvalidSignatureException",
            "Signature expired: 20150830T110000Z is now earlier than 20150830T122100Z (20150830T123600Z - 15 min.)",
        );
}

#[test]
fn botocore_presigns() {
    presigned().passes();
    let query = "z=1&b=%C3%A9%20&A=%2F&a-b=&X-Amz-Algorithm=AWS4-HMAC-SHA256\
                 &X-Amz-Credential=AKID%2F20150830%2Flocal%2Fdynamodb%2Faws4_request\
                 &X-Amz-Date=20150830T123600Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host\
                 &X-Amz-Signature=9d161cb3403a789c4a27daccf465ef985c3a0d1623168fcdb53a14d38dd54dc8";
    let sent = Sent::new("GET", "/a//b/../~c%20d/", query, &[("Host", "localhost:8000")], "");
    sent.passes();
    // The order of the parameters does not matter, nor do needless escapes, nor the case of hex digits.
    let (operation, signed) = query.split_once("&X-Amz").unwrap();
    let query = format!("X-Amz{signed}&{operation}").replace("%C3", "%c3").replace("%2Flocal", "%2F%6cocal");
    assert!(query.contains("%c3"), "{query}");
    assert!(query.contains("%6c"), "{query}");
    Sent { query, ..sent }.passes();
}

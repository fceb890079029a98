//! Tests of valid signatures (AWS's examples, botocore) and of every way in which one can be invalid.

use base16ct::HexDisplay;
use http::{HeaderName, HeaderValue};

use super::*;

#[path = "signatures_test.rs"]
mod signatures;
#[path = "times_test.rs"]
mod times;

/// 2015-08-30T12:36:00Z, when all of these requests were signed.
const NOW_MS: u64 = 1_440_938_160_000;
const BODY: &str = r#"{"TableName":"Music","Key":{"Artist":{"S":"Acme"}}}"#;
const BODY_HASH: &str = "d695c521ecff78d25d478fe91243a64cbecb3dfa6541f52f827488605ea20669";
const MISMATCH: &str = "The request signature we calculated does not match the signature you provided. Check your AWS \
                        Secret Access Key and signing method. Consult the service documentation for details.";
const PLAIN_SIGNATURE: &str = "75e4bfdd5cb11e7690fc5b323d1628c877c05025e133ae20d299b1e3422a4226";

/// A request that owns what [`Request`] borrows.
#[derive(Clone)]
struct Sent {
    method: &'static str,
    path: String,
    query: String,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Sent {
    fn new(method: &'static str, path: &str, query: &str, headers: &[(&str, &str)], body: &str) -> Self {
        let body = body.as_bytes().to_vec();
        let sent =
            Self { method, path: path.to_owned(), query: query.to_owned(), headers: HeaderMap::new(), body };
        headers.iter().fold(sent, |sent, (name, value)| sent.and(name, value))
    }

    /// Adds a header.
    fn and(mut self, name: &str, value: &str) -> Self {
        let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
        self.headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), value);
        self
    }

    /// Replaces a header.
    fn with(mut self, name: &str, value: &str) -> Self {
        let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
        self.headers.insert(HeaderName::from_bytes(name.as_bytes()).unwrap(), value);
        self
    }

    fn without(mut self, name: &str) -> Self {
        self.headers.remove(name).unwrap();
        self
    }

    /// Replaces part of the `Authorization` header.
    fn edit(self, from: &str, to: &str) -> Self {
        let header = self.headers["authorization"].to_str().unwrap().to_owned();
        assert!(header.contains(from), "no {from} in {header}");
        self.with("authorization", &header.replace(from, to))
    }

    /// Replaces part of the query.
    fn edit_query(mut self, from: &str, to: &str) -> Self {
        assert!(self.query.contains(from), "no {from} in {}", self.query);
        self.query = self.query.replace(from, to);
        self
    }

    fn request(&self) -> Request<'_> {
        let Self { method, path, query, headers, body } = self;
        Request { service: DYNAMODB, method, path, query, headers, body: Some(body) }
    }

    fn verify_at(&self, now_ms: u64) -> Result<String, Fault> {
        verify(&self.request(), |id| (id == "AKID").then_some("se+cr/et"), now_ms)
    }

    #[track_caller]
    fn passes(&self) {
        assert_eq!(self.verify_at(NOW_MS), Ok("AKID".to_owned()));
    }

    /// Checks name and message of the fault.
    #[track_caller]
    fn fails(&self, name: &str, message: &str) {
        self.fails_at(NOW_MS, name, message);
    }

    #[track_caller]
    fn fails_at(&self, now_ms: u64, name: &str, message: &str) {
        let fault = self.verify_at(now_ms).unwrap_err();
        assert_eq!((fault.name(), fault.to_string().as_str()), (name, message));
    }

    /// Signs the request as it is now, with the signed headers that it names.
    fn sign(self) -> Self {
        let parameters = parameters(&self.query);
        let claim = Claim::find(&self.request(), &parameters).unwrap();
        let (names, scope) = (claim.signed_headers(), Scope::parse(&claim.credential).unwrap());
        let hash = body_hash(&self.request(), &names).unwrap();
        let canonical = canonical_request(&self.request(), &parameters, &names, &hash).unwrap();
        let mac = sign("se+cr/et", &scope, &claim.parse_date().unwrap(), &canonical);
        let signature = format!("{:x}", HexDisplay(&mac.finalize().into_bytes()));
        if self.headers.contains_key("authorization") {
            self.edit(&claim.signature, &signature)
        } else {
            self.edit_query(&claim.signature, &signature)
        }
    }
}

fn authorization(region: &str, signed_headers: &str, signature: &str) -> String {
    format!(
        "AWS4-HMAC-SHA256 Credential=AKID/20150830/{region}/dynamodb/aws4_request, \
         SignedHeaders={signed_headers}, Signature={signature}"
    )
}

/// Signed by botocore 1.43, as are all literal signatures of DynamoDB requests here.
fn plain() -> Sent {
    let names = "content-type;host;x-amz-date;x-amz-target";
    let headers = [
        ("Content-Type", "application/x-amz-json-1.0"),
        ("X-Amz-Target", "DynamoDB_20120810.GetItem"),
        ("X-Amz-Date", "20150830T123600Z"),
        ("Authorization", &authorization("eu-west-1", names, PLAIN_SIGNATURE)),
        ("Host", "dynamodb.eu-west-1.amazonaws.com"),
    ];
    Sent::new("POST", "/", "", &headers, BODY)
}

/// Presigned for a minute.
fn presigned() -> Sent {
    let query = "X-Amz-Algorithm=AWS4-HMAC-SHA256\
                 &X-Amz-Credential=AKID%2F20150830%2Feu-west-1%2Fdynamodb%2Faws4_request\
                 &X-Amz-Date=20150830T123600Z&X-Amz-Expires=60\
                 &X-Amz-SignedHeaders=content-type%3Bhost%3Bx-amz-target&X-Amz-Security-Token=a%2Fb%2Bc%3D%3D\
                 &X-Amz-Signature=67cf1f60de56f6aac18cb976b0d0baa14a0f33d158b51f7c9b3c1cbfc88d24b3";
    let headers = [
        ("Content-Type", "application/x-amz-json-1.0"),
        ("X-Amz-Target", "DynamoDB_20120810.GetItem"),
        ("Host", "dynamodb.eu-west-1.amazonaws.com"),
    ];
    Sent::new("POST", "/", query, &headers, BODY)
}

#[test]
fn separators() {
    for separator in [",", ", ", " ", " ,  ", "\t"] {
        plain().edit(", ", separator).passes();
    }
    plain().edit("AWS4-HMAC-SHA256 ", "AWS4-HMAC-SHA256   ").passes();
    plain().edit("AWS4-HMAC-SHA256 ", "  AWS4-HMAC-SHA256 ").passes();
    plain().edit("/aws4_request", "/aws4_request/").passes();
}

#[test]
fn names_of_headers_in_any_case_and_order() {
    plain()
        .edit("content-type;host;x-amz-date;x-amz-target", "X-Amz-Target;HOST;content-type;X-Amz-Date")
        .passes();
    plain().edit("content-type;host", "content-type;host;host;Host").passes();
    let mut parts: Vec<_> =
        plain().headers["authorization"].to_str().unwrap()[17..].split(", ").map(str::to_owned).collect();
    parts.reverse();
    plain().with("authorization", &format!("AWS4-HMAC-SHA256 {}", parts.join(", "))).passes();
}

#[test]
fn the_first_of_several_counts() {
    plain().and("authorization", "AWS4-HMAC-SHA256 Credential=a").passes();
    plain().and("x-amz-date", "20150830T110000Z").sign().passes();
    let twice = |more: &str| Sent { query: format!("{}&{more}", presigned().query), ..presigned() };
    assert!(twice("X-Amz-Expires=1").sign().verify_at(NOW_MS + 30_000).is_ok());
    twice("X-Amz-Date=20150830T110000Z").sign().passes();
    // The ignored duplicates are signed, too, except for the signature.
    twice("X-Amz-Expires=1").fails("InvalidSignatureException", MISMATCH);
    twice("X-Amz-Signature=1").passes();
}

#[test]
fn every_signed_part_counts() {
    let wrong = |sent: Sent| sent.fails("InvalidSignatureException", MISMATCH);
    wrong(plain().with("host", "dynamodb.eu-west-2.amazonaws.com"));
    wrong(plain().with("x-amz-target", "DynamoDB_20120810.DeleteItem"));
    wrong(plain().and("x-amz-target", "DynamoDB_20120810.DeleteItem"));
    wrong(plain().with("x-amz-date", "20150830T123601Z"));
    wrong(plain().edit("eu-west-1", "eu-west-2"));
    wrong(plain().edit(";x-amz-target", ""));
    wrong(plain().edit("x-amz-target", "x-amz-target;x-more").and("x-more", ""));
    wrong(Sent { body: b"{}".to_vec(), ..plain() });
    wrong(Sent { method: "GET", ..plain() });
    wrong(Sent { path: "/a".to_owned(), ..plain() });
    wrong(Sent { query: "a".to_owned(), ..plain() });
    wrong(presigned().edit_query("c%3D", "d%3D"));
    wrong(presigned().edit_query("Expires=60", "Expires=61"));
    wrong(Sent { body: b"{}".to_vec(), ..presigned() });
    // Another secret for the same access key.
    let fault = verify(&plain().request(), |_| Some("se+cr/eu"), NOW_MS).unwrap_err();
    assert_eq!(fault, Fault::mismatch());
    // Headers that are not signed do not matter.
    plain().with("user-agent", "any").passes();
}

#[test]
fn a_signed_header_that_is_absent() {
    plain().without("content-type").fails("InvalidSignatureException", MISMATCH);
    plain().edit("content-type;", "content-type;expect;").fails("InvalidSignatureException", MISMATCH);
    plain().edit("content-type;", "content-type;;").fails("InvalidSignatureException", MISMATCH);
    plain().edit("content-type;", ":authority;content-type;").fails("InvalidSignatureException", MISMATCH);
    // An absent header is not treated as an empty one, which is signed like any other.
    let names = ["expect".to_owned(), "host".to_owned()];
    assert_eq!(canonical_request(&plain().request(), &[], &names, BODY_HASH), None);
    let sent = plain().with("expect", "");
    let text =
        format!("POST\n/\n\nexpect:\nhost:dynamodb.eu-west-1.amazonaws.com\n\nexpect;host\n{BODY_HASH}");
    assert_eq!(canonical_request(&sent.request(), &[], &names, BODY_HASH), Some(text.into_bytes()));
}

#[test]
fn signatures_that_are_none() {
    let zeros = "0".repeat(64);
    let long = format!("{PLAIN_SIGNATURE}00");
    let odd = format!("{PLAIN_SIGNATURE}0");
    let nearly = format!("{}5", &PLAIN_SIGNATURE[..63]);
    for text in [
        &*zeros,
        &*long,
        &*odd,
        &*nearly,
        &PLAIN_SIGNATURE[..62],
        &PLAIN_SIGNATURE[..63],
        "123",
        "+1",
        "zz",
        "=",
    ] {
        plain().edit(PLAIN_SIGNATURE, text).fails("InvalidSignatureException", MISMATCH);
    }
}

#[test]
fn unsigned() {
    for accepts in [true, false] {
        let fault = |sent: Sent| {
            let answer = if accepts { accept_any(&sent.request()) } else { sent.verify_at(NOW_MS).map(drop) };
            let fault = answer.unwrap_err();
            assert_eq!(fault, Fault::MissingToken);
            assert_eq!(fault.name(), "MissingAuthenticationTokenException");
            assert_eq!(fault.to_string(), "Request is missing Authentication Token");
        };
        fault(plain().without("authorization"));
        for header in
            ["", "AWS4", "aws4-hmac-sha256 Credential=a", "Bearer token", "Basic dTpw", "AWS3-HTTPS"]
        {
            fault(plain().with("authorization", header));
        }
        // Without the algorithm, the query counts as unsigned.
        fault(presigned().edit_query("X-Amz-Algorithm", "X-Amz-Algorith"));
        fault(presigned().edit_query("X-Amz-Algorithm", "x-amz-algorithm"));
    }
}

#[test]
fn header_and_query_at_once() {
    let message = "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header.";
    for authorization in [plain().headers["authorization"].to_str().unwrap(), "X"] {
        let sent = presigned().with("authorization", authorization);
        sent.fails("InvalidSignatureException", message);
        assert_eq!(accept_any(&sent.request()).unwrap_err().to_string(), message);
    }
    let sent = Sent { query: "X-Amz-Algorithm".to_owned(), ..plain() };
    sent.fails("InvalidSignatureException", message);
}

/// Checks that `verify` and `accept_any` both answer with this fault.
#[track_caller]
fn incomplete(sent: &Sent, message: &str) {
    sent.fails("IncompleteSignatureException", message);
    let fault = accept_any(&sent.request()).unwrap_err();
    assert_eq!((fault.name(), fault.to_string().as_str()), ("IncompleteSignatureException", message));
}

#[test]
fn parts_missing_in_the_header() {
    let undated = plain().without("x-amz-date");
    incomplete(
        &undated.clone().with("authorization", "AWS4-"),
        "Authorization header requires 'Credential' parameter. Authorization header requires 'Signature' parameter. \
         Authorization header requires 'SignedHeaders' parameter. Authorization header requires existence of either a \
         'X-Amz-Date' or a 'Date' header. Authorization=AWS4-",
    );
    for separator in [" ", ",", ", "] {
        let header = format!("AWS4- Signature=b{separator}Credential=a");
        incomplete(
            &plain().with("authorization", &header),
            &format!("Authorization header requires 'SignedHeaders' parameter. Authorization={header}"),
        );
    }
    incomplete(
        &plain().with("authorization", "AWS4-HMAC-SHA256 Credential=,SignedHeaders=host,signature=a"),
        "Authorization header requires 'Credential' parameter. Authorization header requires 'Signature' parameter. \
         Authorization=AWS4-HMAC-SHA256 Credential=,SignedHeaders=host,signature=a",
    );
    let header = undated.headers["authorization"].to_str().unwrap();
    let message =
        "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. Authorization=";
    incomplete(&undated, &format!("{message}{header}"));
    incomplete(&undated.clone().with("x-amz-date", ""), &format!("{message}{header}"));
    incomplete(
        &plain().with("authorization", "AWS4-HMAC-SHA256 Signature=b,   Credential,  SignedHeaders"),
        "'Credential' not a valid key=value pair (missing equal-sign) in Authorization header: \
         'AWS4-HMAC-SHA256 Signature=b,   Credential,  SignedHeaders'.",
    );
}

#[test]
fn parts_missing_in_the_query() {
    incomplete(
        &Sent { query: "X-Amz-Algorithm".to_owned(), ..presigned() },
        "AWS query-string parameters must include 'X-Amz-Algorithm'. AWS query-string parameters must include \
         'X-Amz-Credential'. AWS query-string parameters must include 'X-Amz-Signature'. AWS query-string parameters \
         must include 'X-Amz-SignedHeaders'. AWS query-string parameters must include 'X-Amz-Date'. Re-examine the \
         query-string parameters.",
    );
    for name in ["X-Amz-Credential", "X-Amz-Signature", "X-Amz-SignedHeaders", "X-Amz-Date"] {
        incomplete(
            &presigned().edit_query(&format!("{name}="), &format!("{name}=&")),
            &format!(
                "AWS query-string parameters must include '{name}'. Re-examine the query-string parameters."
            ),
        );
    }
}

#[test]
fn any_signature_is_accepted_without_keys() {
    for sent in [plain(), presigned()] {
        assert_eq!(accept_any(&sent.request()), Ok(()));
    }
    let header = "AWS4-HMAC-SHA256 Credential=fake, SignedHeaders=, Signature=fake";
    assert_eq!(
        accept_any(&plain().with("authorization", header).with("x-amz-date", "never").request()),
        Ok(())
    );
}

#[test]
fn algorithm() {
    let sent = plain().edit("AWS4-HMAC-SHA256", "AWS4-HMAC-SHA25");
    let message = "Unsupported AWS 'algorithm': 'AWS4-HMAC-SHA25' (only AWS4-HMAC-SHA256 for now). ";
    sent.fails("IncompleteSignatureException", message);
    let message = "Unsupported AWS 'algorithm': 'AWS4-ECDSA-P256-SHA256' (only AWS4-HMAC-SHA256 for now). ";
    presigned()
        .edit_query("AWS4-HMAC-SHA256", "AWS4-ECDSA-P256-SHA256")
        .fails("IncompleteSignatureException", message);
}

#[test]
fn host_is_signed() {
    let message = "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.";
    plain().edit("host;", "").fails("InvalidSignatureException", message);
    plain()
        .edit("SignedHeaders=content-type;host;x-amz-date;x-amz-target", "SignedHeaders=")
        .fails("InvalidSignatureException", message);
    presigned().edit_query("%3Bhost", "").fails("InvalidSignatureException", message);
}

#[test]
fn scope() {
    for credential in ["a/b/c/d", "a/b/c/d/e/f", "a", "a//////b"] {
        plain().edit("AKID/20150830/eu-west-1/dynamodb/aws4_request", credential).fails(
            "IncompleteSignatureException",
            &format!(
                "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, got \
                 '{credential}'"
            ),
        );
    }
    plain().edit("AKID/20150830/eu-west-1/dynamodb/aws4_request", "a/b//Dynamodb/e").fails(
        "InvalidSignatureException",
        "Credential should be scoped to a valid region, not ''. Credential should be scoped to correct service: \
         'dynamodb'. Credential should be scoped with a valid terminator: 'aws4_request', not 'e'. Date in Credential \
         scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: 'b' != '20150830', from \
         '20150830T123600Z'.",
    );
    plain()
        .edit("/dynamodb/", "/iam/")
        .fails("InvalidSignatureException", "Credential should be scoped to correct service: 'dynamodb'. ");
    plain().edit("AKID/20150830", "AKID/20150829").fails(
        "InvalidSignatureException",
        "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '20150829' != \
         '20150830', from '20150830T123600Z'.",
    );
}

#[test]
fn a_key_that_does_not_exist() {
    let message = "The security token included in the request is invalid.";
    plain().edit("AKID/", "AKIE/").fails("UnrecognizedClientException", message);
    plain().edit("AKID/", "/").fails("UnrecognizedClientException", message);
    presigned().edit_query("AKID", "akid").fails("UnrecognizedClientException", message);
}

#[test]
fn the_hash_of_the_body_may_be_declared() {
    let signature = "7b0ec1b56c2ff983a2bd8214bd4161a1d3aae882e99cfdb8f246b27301530d6b";
    let declared = plain()
        .with("X-Amz-Content-SHA256", BODY_HASH)
        .edit("host;", "host;x-amz-content-sha256;")
        .edit(PLAIN_SIGNATURE, signature);
    declared.passes();
    // The header is signed as the signer wrote it, here in upper case.
    let upper = "b1261cdf25062ab2d81ffa1a3bf1026a1fbad2eb1f372895fd2d649a8bccb6a3";
    declared.clone().with("X-Amz-Content-SHA256", &BODY_HASH.to_uppercase()).edit(signature, upper).passes();

    let message = "The provided 'x-amz-content-sha256' header does not match what was computed.";
    Sent { body: b"{}".to_vec(), ..declared.clone() }.fails("InvalidSignatureException", message);
    for other in ["", "required", &"0".repeat(64)] {
        declared.clone().with("X-Amz-Content-SHA256", other).fails("InvalidSignatureException", message);
    }
    declared.clone().and("X-Amz-Content-SHA256", BODY_HASH).fails("InvalidSignatureException", message);
    for refused in
        ["UNSIGNED-PAYLOAD", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"]
    {
        let message = format!(
            "'{refused}' is not a supported value of the 'x-amz-content-sha256' header: the payload must be signed \
             whole."
        );
        declared.clone().with("X-Amz-Content-SHA256", refused).fails("InvalidSignatureException", &message);
        plain().with("X-Amz-Content-SHA256", refused).fails("InvalidSignatureException", &message);
    }
    // If the header is not signed, other values are ignored.
    plain().with("X-Amz-Content-SHA256", "x").passes();
}

#[test]
fn faults_in_order() {
    // Each fault hides those after it; they are fixed one by one.
    let mut sent = plain()
        .with("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
        .with("x-amz-date", "2015")
        .with("authorization", "AWS4-X SignedHeaders=a Signature=b");
    let mut faults = Vec::new();
    for (name, value) in [
        ("authorization", "AWS4-X Credential=c SignedHeaders=a Signature=b"),
        ("x-amz-date", "20140830T123600Z"),
        ("x-amz-date", "20150830T123600Z"),
        ("authorization", "AWS4-X Credential=c SignedHeaders=host Signature=b"),
        ("authorization", "AWS4-HMAC-SHA256 Credential=c SignedHeaders=host Signature=b"),
        ("authorization", "AWS4-HMAC-SHA256 Credential=c/d/e/f/g SignedHeaders=host Signature=b"),
        (
            "authorization",
            "AWS4-HMAC-SHA256 Credential=c/20150830/e/dynamodb/aws4_request SignedHeaders=host Signature=b",
        ),
        (
            "authorization",
            "AWS4-HMAC-SHA256 Credential=AKID/20150830/e/dynamodb/aws4_request SignedHeaders=host Signature=b",
        ),
        ("x-amz-content-sha256", BODY_HASH),
    ] {
        faults.push(sent.verify_at(NOW_MS).unwrap_err().to_string());
        sent = sent.with(name, value);
    }
    faults.push(sent.verify_at(NOW_MS).unwrap_err().to_string());
    let starts = [
        "Authorization header requires 'Credential'",
        "Date must be",
        "Signature expired",
        "'Host'",
        "Unsupported",
        "Credential must have",
        "Credential should be scoped to correct service",
        "The security token",
        "'UNSIGNED-PAYLOAD'",
        "The request signature",
    ];
    assert_eq!(faults.len(), starts.len());
    for (fault, start) in faults.iter().zip(starts) {
        assert!(fault.starts_with(start), "{fault} is not {start}");
    }
}

#[test]
fn the_body_is_hashed_as_received() {
    let signature = "3d43d3019476f5bd64f2d1b48b36740cc4858748c413167bec0aa11541328bc8";
    let sent = plain()
        .with("content-encoding", "gzip")
        .edit("content-type;", "content-encoding;content-type;")
        .edit(PLAIN_SIGNATURE, signature);
    Sent { body: vec![0x1f, 0x8b, 0, 0xff, 0xfe], ..sent }.passes();
}

#[test]
fn queries_in_canonical_form() {
    for (query, canonical) in [
        ("", ""),
        ("&&", ""),
        ("b=2&a=1&a=0&a", "a=&a=0&a=1&b=2"),
        ("a=b=c", "a=b%3Dc"),
        ("a+b=c d", "a%2Bb=c%20d"),
        ("%61=%7e&%=%4&%zz=%e9%", "%25=%254&%25zz=%E9%25&a=~"),
        ("a=é", "a=%C3%A9"),
        ("X-Amz-Signature=1&x=2&X-Amz-Signature=3&%58-Amz-Signature=4", "x=2"),
        // Sorted in encoded form, by name first and then by value.
        ("a-=1&a=2&A=3&%2F=4", "%2F=4&A=3&a=2&a-=1"),
    ] {
        assert_eq!(canonical_query(&parameters(query)), canonical, "{query}");
    }
}

#[test]
fn a_header_named_often_is_signed_once() {
    let names = "x;".repeat(8000);
    let sent = plain().and("x", &"y".repeat(8000)).edit("content-type;", &format!("content-type;{names}"));
    let names = Claim::find(&sent.request(), &[]).unwrap().signed_headers();
    assert_eq!(names, ["content-type", "host", "x", "x-amz-date", "x-amz-target"]);
    let canonical = canonical_request(&sent.request(), &[], &names, BODY_HASH).unwrap();
    assert!(canonical.len() < 9000, "{} bytes", canonical.len());
    sent.sign().passes();
}

#[test]
fn large_headers_and_queries_are_answered() {
    for part in [" ", ",", "=", "/", "Credential=", "SignedHeaders=;", "%", "&", "%25", "a=&"] {
        let long = part.repeat(16_384 / part.len());
        let header = format!("AWS4-HMAC-SHA256 {long}");
        assert!(plain().with("authorization", &header).verify_at(NOW_MS).is_err());
        let query = format!("{long}&{}", presigned().query);
        Sent { query, ..presigned() }.sign().passes();
    }
}

/// Replaces every byte of a valid request, and cuts off every beginning. A request that still passes must mean the
/// same.
#[test]
fn no_bytes_cause_a_panic() {
    let good = plain().headers["authorization"].as_bytes().to_vec();
    for position in 0..good.len() {
        for byte in [b' ', b'=', b',', b'/', b';', b'%', b'A', b'0', 0xff] {
            let mut header = good.clone();
            header[position] = byte;
            let mut sent = plain();
            sent.headers.insert("authorization", HeaderValue::from_bytes(&header).unwrap());
            // It stays valid if a separator replaces a separator, or if only the case of a letter changes.
            let same = matches!(good[position], b',' | b' ') || header.eq_ignore_ascii_case(&good);
            assert!(sent.verify_at(NOW_MS).is_err() || same, "{:?}", sent.headers["authorization"]);
            let _ = accept_any(&sent.request());
        }
        let mut sent = plain();
        sent.headers.insert("authorization", HeaderValue::from_bytes(&good[position..]).unwrap());
        assert_eq!(sent.verify_at(NOW_MS).is_ok(), position == 0);
    }
    let good = presigned().query;
    for position in 0..good.len() {
        for text in ["%", "&", "=", "%ff", "%0a", "é", "+"] {
            let query = format!("{}{text}{}", &good[..position], &good[position + 1..]);
            let same = parameters(&query) == parameters(&good);
            let sent = Sent { query, ..presigned() };
            assert_eq!(sent.verify_at(NOW_MS).is_ok(), same, "{}", sent.query);
            let _ = accept_any(&sent.request());
        }
    }
}

//! Tests of when signatures are valid, and of the formats of their dates.

use super::*;

#[test]
fn clocks_differ_by_fifteen_minutes() {
    let minutes = 60_000;
    assert!(plain().verify_at(NOW_MS + 15 * minutes + 999).is_ok());
    plain().fails_at(
        NOW_MS + 15 * minutes + 1000,
        "InvalidSignatureException",
        "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150830T125101Z - 15 min.)",
    );
    assert!(plain().verify_at(NOW_MS - 15 * minutes).is_ok());
    plain().fails_at(
        NOW_MS - 15 * minutes - 1,
        "InvalidSignatureException",
        "Signature not yet current: 20150830T123600Z is still later than 20150830T123559Z \
         (20150830T122059Z + 15 min.)",
    );
    // Extreme clock values cause a fault, not a panic.
    plain().fails_at(
        0,
        "InvalidSignatureException",
        "Signature not yet current: 20150830T123600Z is still later than 19700101T001500Z (19700101T000000Z + 15 min.)",
    );
    assert!(
        plain()
            .verify_at(u64::MAX)
            .unwrap_err()
            .to_string()
            .starts_with("Signature expired: 20150830T123600Z")
    );
}

#[test]
fn presigned_requests_live_as_long_as_they_say() {
    let expired = |sent: &Sent, after_secs: u64, message: &str| {
        assert!(sent.verify_at(NOW_MS + after_secs * 1000 - 1).is_ok());
        sent.fails_at(NOW_MS + after_secs * 1000, "InvalidSignatureException", message);
    };
    expired(
        &presigned(),
        61,
        "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150830T123701Z - 1 min.)",
    );
    expired(
        &presigned().edit_query("Expires=60", "Expires=90").sign(),
        91,
        "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150830T123731Z - 90 sec.)",
    );
    expired(
        &presigned().edit_query("Expires=60", "Expires=604800").sign(),
        604_801,
        "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150906T123601Z - 10080 min.)",
    );
    expired(
        &presigned().edit_query("&X-Amz-Expires=60", "").sign(),
        901,
        "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150830T125101Z - 15 min.)",
    );
    presigned().edit_query("Expires=60", "Expires=0").sign().passes();
    presigned().edit_query("Expires=60", "Expires=604800").sign().fails_at(
        NOW_MS - 900_001,
        "InvalidSignatureException",
        "Signature not yet current: 20150830T123600Z is still later than 20150830T123559Z (20150830T122059Z + 15 min.)",
    );
    for (expires, fault) in [
        ("", "should be a number"),
        ("1m", "should be a number"),
        ("99999999999999999999", "should be a number"),
        ("-1", "must be non-negative"),
        ("604801", "must be less than a week (in seconds) that is 604800"),
        ("9223372036854775807", "must be less than a week (in seconds) that is 604800"),
    ] {
        let sent = presigned().edit_query("Expires=60", &format!("Expires={expires}"));
        sent.fails("IncompleteSignatureException", &format!("X-Amz-Expires {fault}"));
    }
}

#[test]
fn dates() {
    let undated = plain().without("x-amz-date");
    for date in ["Sun, 30 Aug 2015 12:36:00 GMT", "Sun, 30 Aug 2015 12:36:00 +0000", "20150830T123600Z"] {
        undated.clone().with("date", date).edit(";x-amz-date", "").sign().passes();
    }
    for date in [
        "201",
        "20150830",
        "20150830T123600",
        "20150830T123600z",
        "2015-08-30T12:36:00Z",
        "20150830T123600.000Z",
        "20151330T123600Z",
        "20150030T123600Z",
        "20150800T123600Z",
        "20150832T123600Z",
        "20150431T123600Z",
        "20150229T123600Z",
        "21000229T123600Z",
        "20150830T243600Z",
        "20150830T126000Z",
        "20150830T123660Z",
        "20150830T+23600Z",
        "+0150830T123600Z",
        "2015é830T123600Z",
        "1440938160",
        "Sun, 30 Aug 2015 12:36:00 GMT",
    ] {
        let message = format!(
            "Date must be in ISO-8601 'basic format'. Got '{date}'. See http://en.wikipedia.org/wiki/ISO_8601"
        );
        plain().with("x-amz-date", date).fails("IncompleteSignatureException", &message);
    }
    for date in [
        "Sun, 30 Aug 2015 12:36:00 CET",
        "Sun, 30 Aug 2015 12:36:00 +0200",
        "Sun, 30 Aug 2015 12:36:00",
        "Sun, 30 Aug 2015 12:36 GMT",
        "Sun, 30 aug 2015 12:36:00 GMT",
        "Sun, 30 Aug 15 12:36:00 GMT",
        "Sun, 30 Feb 2015 12:36:00 GMT",
        "30 Aug 2015 12:36:00 GMT",
        "Sunday, 30-Aug-15 12:36:00 GMT",
        "Sun, 30 Aug 2015 12:36:00 GMT and more",
    ] {
        let message = format!(
            "Date must be in ISO-8601 'basic format'. Got '{date}'. See http://en.wikipedia.org/wiki/ISO_8601"
        );
        undated.clone().with("date", date).fails("IncompleteSignatureException", &message);
    }
    assert_eq!(Timestamp::parse_basic("20160229T235959Z"), Some(Timestamp::of_ms(1_456_790_399_999)));
    assert_eq!(
        Timestamp::parse_http("Tue, 29 Feb 2000 00:00:00 GMT"),
        Some(Timestamp::of_ms(951_782_400_000))
    );
}

#[test]
fn keys_and_dates_are_judged_before_the_body_is_there() {
    let sent = Sent { body: Vec::new(), ..plain() };
    let head = |known: &str, now_ms| check_head(&sent.request(), |id| id == known, now_ms);
    assert!(head("AKID", NOW_MS).is_ok());
    assert!(matches!(head("other", NOW_MS), Err(Fault::UnknownKey)));
    assert!(head("AKID", NOW_MS + 3_600_000).unwrap_err().to_string().starts_with("Signature expired"));
}

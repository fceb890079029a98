//! The addresses of AWS's services. Source: the endpoint rules that AWS publishes with its SDKs.

const DOMAINS: [&str; 5] =
    [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws", ".api.amazonwebservices.com.cn"];

fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split([':', '/']).next().unwrap_or_default()
}

/// The labels of an address of AWS before its domain, and that.
fn split(url: &str) -> Option<(Vec<&str>, &'static str)> {
    DOMAINS
        .into_iter()
        .find_map(|domain| Some((host_of(url).strip_suffix(domain)?.split('.').collect(), domain)))
}

/// Whether an address is one of AWS.
pub fn is_of_aws(url: &str) -> bool {
    split(url).is_some()
}

/// Whether an address is that of AWS's STS or single sign-on, with TLS. Users' own servers have addresses of AWS, too.
pub(crate) fn issues_credentials(url: &str) -> bool {
    let Some((labels, _)) = split(url) else { return false };
    let is_service = matches!(labels[..], ["sts" | "oidc", _] | ["portal", "sso", _]);
    is_service && url.starts_with("https://")
}

/// The region in an address of AWS.
pub fn region_in(url: &str) -> Option<&str> {
    let (labels, _) = split(url)?;
    labels
        .into_iter()
        .rfind(|label| *label != "vpce")
        .filter(|label| label.ends_with(|last: char| last.is_ascii_digit()))
}

/// The usual address of a service.
pub fn of_service(service: &str, region: &str) -> String {
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("https://{service}.{region}.{domain}")
}

/// The address of DynamoDB Streams that goes with one of DynamoDB. Other servers have both at one address.
pub fn of_streams(url: &str) -> String {
    let Some(((labels, domain), region)) = split(url).zip(region_in(url)) else { return url.to_owned() };
    let host = match labels[..] {
        [service, _] if domain.starts_with(".api") => format!("streams-{service}"),
        [service, _] => format!("streams.{service}"),
        [account, service @ ("ddb" | "ddb-fips"), _] => format!("{account}.streams-{service}"),
        _ => return of_service("streams.dynamodb", region),
    };
    format!("https://{host}.{region}{domain}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_have_an_address_for_each_kind_of_endpoint() {
        for (tables, streams) in [
            ("dynamodb.eu-west-1.amazonaws.com", "streams.dynamodb.eu-west-1.amazonaws.com"),
            ("dynamodb-fips.us-east-1.amazonaws.com", "streams.dynamodb-fips.us-east-1.amazonaws.com"),
            ("dynamodb.cn-north-1.amazonaws.com.cn", "streams.dynamodb.cn-north-1.amazonaws.com.cn"),
            ("dynamodb.eu-west-1.api.aws", "streams-dynamodb.eu-west-1.api.aws"),
            ("111122223333.ddb.eu-west-1.amazonaws.com", "111122223333.streams-ddb.eu-west-1.amazonaws.com"),
            ("vpce-1a.dynamodb.eu-west-1.vpce.amazonaws.com", "streams.dynamodb.eu-west-1.amazonaws.com"),
            ("db.example:8000", "db.example:8000"),
        ] {
            assert_eq!(of_streams(&format!("https://{tables}")), format!("https://{streams}"));
        }
        assert_eq!(of_service("sts", "cn-north-1"), "https://sts.cn-north-1.amazonaws.com.cn");
        assert_eq!(region_in("https://kms.eu-west-1.amazonaws.com:443/"), Some("eu-west-1"));
        assert!(!is_of_aws("https://example.org/.amazonaws.com"));
    }
}

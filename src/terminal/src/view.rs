//! View types of streams as people write them.

use watertable_client::StreamViewType;

/// Parses DynamoDB's name of a view type, in any case, also with dashes.
pub fn parse_view(text: &str) -> Result<StreamViewType, String> {
    let name = format!("STREAM_VIEW_TYPE_{}", text.to_ascii_uppercase().replace('-', "_"));
    match StreamViewType::from_str_name(&name) {
        Some(view) if view != StreamViewType::Unspecified => Ok(view),
        _ => Err(format!("{text} is not KEYS_ONLY, NEW_IMAGE, OLD_IMAGE or NEW_AND_OLD_IMAGES")),
    }
}

/// DynamoDB's name of a view type, a status and the like: the wire's name without its prefix.
pub fn short_name(prefix: &str, name: &'static str) -> &'static str {
    name.strip_prefix(prefix).unwrap_or(name)
}

/// DynamoDB's name of a view type.
pub fn view_name(view: StreamViewType) -> &'static str {
    short_name("STREAM_VIEW_TYPE_", view.as_str_name())
}

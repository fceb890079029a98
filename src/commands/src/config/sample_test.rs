//! The keys of the configuration, and their sample.

use super::*;

#[test]
fn unknown_keys_are_refused_by_name() {
    let refused = toml::from_str::<Config>("lisen = \"x\"").expect_err("unknown");
    assert!(refused.to_string().contains("lisen"), "{refused}");
    let config: Config = toml::from_str("listen = \"0.0.0.0:1\"").expect("known");
    assert_eq!(config, Config { listen: "0.0.0.0:1".to_owned(), ..Config::default() });
}

#[test]
fn the_sample_shows_every_key_with_its_default() {
    let sample = include_str!("../../../../deploy/watertable.toml");
    assert_eq!(toml::from_str::<Config>(sample).expect("the sample parses"), Config::default());
    let keys: Vec<&str> = sample
        .lines()
        .filter_map(|line| line.strip_prefix('#').filter(|key| !key.starts_with(' ')))
        .collect();
    let shown: Config = toml::from_str(&keys.join("\n")).expect("the keys parse");
    let shown = toml::Table::try_from(&shown).expect("it is a table");
    let defaults = serde_json::to_value(Config::default()).expect("it is an object");
    let named: toml::Table = toml::from_str(&keys.join("\n")).expect("the keys parse");
    for (key, default) in defaults.as_object().expect("it is an object") {
        assert!(named.contains_key(key), "{key} is missing");
        let needs_example = default.is_null() || *default == serde_json::json!([]);
        let value = serde_json::to_value(&shown[key]).expect("TOML fits into JSON");
        assert_eq!(value != *default, needs_example, "{key}");
    }
}

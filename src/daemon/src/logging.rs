//! What a node logs, and in which form.

use std::io::{self, IsTerminal, Write};

use tracing_subscriber::{
    Layer, Registry,
    field::RecordFields,
    filter::{LevelFilter, Targets},
    fmt::{
        self, FormatFields,
        format::{DefaultFields, Writer},
    },
    prelude::*,
    registry,
};

use crate::{
    Error,
    escape::{Escaping, escape},
};

/// The packages whose modules a filter may name without the package. Log lines name both.
const PACKAGES: [&str; 6] = ["core", "wire", "net", "engine", "apis", "commands"];
/// What else logs.
const OTHER_TARGETS: [&str; 12] = [
    "audit", "axum", "fjall", "h2", "hyper", "lsm_tree", "mio", "openraft", "rustls", "sled", "tonic",
    "tower",
];

/// Starts logging to standard error.
pub fn log_to_stderr(filter: &str, format: &str) -> Result<(), Error> {
    let Filter { targets, unknown } = Filter::parse(filter)?;
    let lines = layer(format, io::stderr, io::stderr().is_terminal())?;
    let set = registry().with(lines.with_filter(targets)).try_init();
    set.map_err(|error| Error::Node(error.to_string()))?;
    for word in unknown {
        tracing::warn!(
            word,
            "this part of the log filter is neither a level nor a module, and selects nothing"
        );
    }
    Ok(())
}

/// Writes events in a format.
fn layer<W: Write + 'static>(
    format: &str,
    out: impl Fn() -> W + Send + Sync + 'static,
    has_colours: bool,
) -> Result<Box<dyn Layer<Registry> + Send + Sync>, Error> {
    match format {
        "text" => Ok(fmt::layer().with_writer(out).with_ansi(has_colours).fmt_fields(EscapedFields).boxed()),
        "json" => Ok(fmt::layer().with_writer(move || Escaping(out())).json().boxed()),
        other => Err(Error::Invalid(format!("log_format must be text or json, not {other}"))),
    }
}

/// The message and the fields of an event, in one line. They may hold what clients and functions have sent.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text))
    }
}

/// A filter such as `info,watertable::node=debug`.
struct Filter<'a> {
    /// The lines that it lets through.
    targets: Targets,
    /// Its words that select nothing.
    unknown: Vec<&'a str>,
}

impl<'a> Filter<'a> {
    fn parse(filter: &'a str) -> Result<Self, Error> {
        // To `Targets`, an empty word is a level.
        let words = filter.split(',').map(str::trim).filter(|word| !word.is_empty());
        let (known, unknown): (Vec<&str>, Vec<&str>) = words.partition(|word| is_known(word));
        // A misspelled level alone would silence everything, even errors.
        if let ([], [word, ..]) = (&known[..], &unknown[..]) {
            return Err(Error::Invalid(format!(
                "log filter: {word} is no level; say error, warn, info, debug, trace or off"
            )));
        }
        // Audit events are logged at any level, unless the filter says `audit=off`.
        let mut directives = vec!["audit=info".to_owned()];
        directives.extend(known.into_iter().flat_map(in_any_package));
        // Silence openraft: we log what matters ourselves.
        directives.extend(["openraft=off", "sled=warn", "fjall=warn", "lsm_tree=warn"].map(str::to_owned));
        // AWS's crates log each fetch of credentials. What fails is in our errors.
        directives.push("aws_=off".to_owned());
        // It calls a merge that a clean stop gives up an error. The store logs those that fail.
        directives.push("lsm_tree::compaction::worker=off".to_owned());
        // It logs each read of a bad block, without the file. The store logs the damage once.
        directives.push("lsm_tree::table::block=off".to_owned());
        // At each start on a machine with many cores, it warns that its cache has small shards.
        directives.push("lsm_tree::tree=error".to_owned());
        let targets = directives.join(",").parse();
        Ok(Self {
            targets: targets.map_err(|error| Error::Invalid(format!("log filter: {error}")))?,
            unknown,
        })
    }
}

/// Whether a word is a level, a module, or sets the level of a module. Words with `[` select spans, of which there are none.
fn is_known(word: &str) -> bool {
    let is_module = ["watertable"].iter().chain(&OTHER_TARGETS).any(|target| word.starts_with(target));
    !word.contains('[') && (is_module || word.contains('=') || word.parse::<LevelFilter>().is_ok())
}

/// The directives for a word, so that nobody has to know which package a module is in.
fn in_any_package(word: &str) -> Vec<String> {
    let Some(module) = word.strip_prefix("watertable::") else { return vec![word.to_owned()] };
    let mut directives = PACKAGES.map(|package| format!("watertable_{package}::{module}")).to_vec();
    directives.push(format!("watertable_{module}"));
    directives
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    fn shown(filter: &str) -> Targets {
        Filter::parse(filter).expect("a good filter").targets
    }

    #[test]
    fn a_filter_names_modules() {
        let node = shown("info, watertable::node=debug");
        assert!(node.would_enable("watertable_engine::node::start", &Level::DEBUG));
        assert!(!node.would_enable("watertable_raft::group", &Level::DEBUG));
        assert!(node.would_enable("watertable_raft::group", &Level::INFO));
        assert!(!node.would_enable("openraft::core", &Level::ERROR));
        let own = shown("watertable::daemon=trace");
        assert!(own.would_enable(module_path!(), &Level::TRACE), "{}", module_path!());
        assert!(own.would_enable("audit", &Level::INFO));
        assert!(!shown("info,audit=off").would_enable("audit", &Level::INFO));
    }

    #[test]
    fn a_filter_names_modules_that_are_packages() {
        for (module, target) in [
            ("raft", "watertable_raft::group"),
            ("log::writer", "watertable_log::writer"),
            ("peers", "watertable_net::peers::calls"),
            ("net", "watertable_net::tls"),
        ] {
            let targets = shown(&format!("warn,watertable::{module}=debug"));
            assert!(targets.would_enable(target, &Level::DEBUG), "{module}");
            assert!(!targets.would_enable("watertable_log::keeper", &Level::INFO), "{module}");
        }
    }

    #[test]
    fn of_two_levels_the_last_counts() {
        assert_eq!(shown("trace,warn").default_level(), Some(LevelFilter::WARN));
        assert_eq!(shown("off,debug").default_level(), Some(LevelFilter::DEBUG));
    }

    #[test]
    fn a_word_is_a_level_or_a_module() {
        assert!(shown("info,h2").would_enable("h2::codec", &Level::TRACE));
        let filter = Filter::parse("info,fjall,nothing,[span{a=1}]=debug").expect("a good filter");
        assert_eq!(filter.unknown, ["nothing", "[span{a=1}]=debug"]);
        assert_eq!(filter.targets.default_level(), Some(LevelFilter::INFO));
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let name = "a\x1b\r\n\u{9b}\u{202e}";
        for format in ["text", "json"] {
            let (reader, writer) = io::pipe().unwrap();
            let lines = layer(format, move || writer.try_clone().unwrap(), false).unwrap();
            tracing::subscriber::with_default(registry().with(lines), || tracing::warn!(%name, "of {name}"));
            let line = io::read_to_string(reader).unwrap();
            assert!(line.trim_end().bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{line:?}");
            assert_eq!(line.matches(r"\u202e").count(), 2, "{line}");
            if format == "json" {
                assert_eq!(serde_json::from_str::<serde_json::Value>(&line).unwrap()["fields"]["name"], name);
            }
        }
    }

    #[test]
    fn a_misspelled_level_is_refused() {
        assert!(Filter::parse("lowd").is_err());
        assert!(Filter::parse("watertable::node=lowd").is_err());
    }
}

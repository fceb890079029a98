//! The list of commands, and how each is started.

use std::{io::Write, process::ExitCode};

use clap::{
    CommandFactory, FromArgMatches,
    error::{ContextKind, ErrorKind},
};
use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;
use watertable_bench as bench;

use super::{
    Error, Global, access_key, apply, backup, cluster, consumer, demo, dev, error,
    escape::escape,
    export, follow, headings, hints, item, load,
    node::{proxy, recover, serve},
    restore, run, sink, spelling, sql, stream, table, trigger, undo, verify,
};

/// An open, self-hosted DynamoDB: tables with every change published in a stream.
#[derive(Debug, clap::Parser)]
#[command(name = "watertable", version, propagate_version = true, max_term_width = 110)]
#[command(after_help = "Examples:
  watertable demo                                a table and a trigger that survive the loss of a node
  watertable serve                               a node, until it is stopped
  watertable table create airports --key iata:S  a table on it")]
struct Arguments {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a node.
    Serve(Box<serve::Arguments>),
    /// Run a demonstration: three nodes, a table with a trigger, and the loss of a node.
    Demo(demo::Arguments),
    /// Develop a project: a node, its template's tables and its functions, which reload when you save.
    Dev(Box<dev::Arguments>),
    /// Run a handler with each change of a table, or all functions of a template.
    Run(Box<run::Arguments>),
    /// Offer one address for all nodes in --endpoint, so that AWS's SDKs survive the loss of a node.
    Proxy(proxy::Arguments),
    /// Create, list, describe, change, split and delete tables and their indexes.
    #[command(subcommand, after_help = "Example:\n  watertable table create airports --key iata:S")]
    Table(table::Command),
    /// Make the tables and triggers of a template of CloudFormation or SAM.
    Apply(apply::Arguments),
    /// Read and write items.
    #[command(subcommand, after_help = "Example:\n  watertable item scan airports --limit 10")]
    Item(item::Command),
    /// Execute PartiQL statements.
    Sql(sql::Arguments),
    /// Load JSON, CSV or AWS's exports into a table.
    Load(load::Arguments),
    /// Write all items of a table to a file.
    ///
    /// `load` and AWS's ImportTable read it. Items that change meanwhile are written as they were before or after.
    Export(export::Arguments),
    /// Make, list, check and delete backups, and turn point-in-time recovery on and off.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Restore tables from a backup, or to a point in time.
    Restore(restore::Arguments),
    /// Put items back as they were before some of their changes, while the table is in use.
    ///
    /// Without --yes, the command only prints its plan. With --yes, it exits with 1 if it has left any item alone.
    Undo(undo::Arguments),
    /// Keep a copy of a table of DynamoDB, or of another cluster.
    Follow(follow::Arguments),
    /// Turn streams on and off, set their retention, and follow or search them.
    #[command(subcommand, after_help = "Example:\n  watertable stream tail airports --from trim-horizon")]
    Stream(stream::Command),
    /// Manage triggers, which call functions with the changes of tables.
    #[command(subcommand, after_help = "Example:\n  watertable trigger list airports")]
    Trigger(trigger::Command),
    /// Share the records of a stream among programs; the cluster stores their position.
    #[command(subcommand, after_help = "Example:\n  watertable consumer read airports search-index")]
    Consumer(consumer::Command),
    /// Send tables and their changes to PostgreSQL, NATS or OpenSearch.
    Sink(sink::Arguments),
    /// Check that a table matches the replay of its stream.
    Verify(verify::Arguments),
    /// Manage access keys, and what each may do.
    #[command(after_help = "Example:\n  watertable key create admin")]
    Key(access_key::Arguments),
    /// Show the health of the cluster, add and remove nodes, and check their data.
    #[command(subcommand, after_help = "Example:\n  watertable cluster status")]
    Cluster(cluster::Command),
    /// Make the last surviving node of a cluster continue alone.
    ///
    /// Use this when a cluster has permanently lost most of its nodes. Stop the node first, unless you give --partition.
    Recover(recover::Arguments),
    /// Measure the performance of a running cluster.
    #[command(subcommand, after_help = "Example:\n  watertable bench put --duration 10s")]
    Bench(bench::Command),
    /// Print a script that completes commands and options in a shell.
    #[command(after_help = "Example:\n  source <(watertable completions bash)")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

impl Arguments {
    /// The runtime of the command. A load generator that moves its work between threads would measure itself.
    fn runtime(&self) -> Builder {
        let threads = match &self.command {
            // Even with one thread: only this kind of runtime goes on while a task waits for the disk.
            Command::Serve(arguments) => arguments.threads(),
            Command::Demo(_) | Command::Dev(_) => return Builder::new_multi_thread(),
            Command::Bench(command) if command.threads() > 1 => command.threads(),
            _ => return Builder::new_current_thread(),
        };
        let mut runtime = Builder::new_multi_thread();
        runtime.worker_threads(threads).thread_keep_alive(watertable_net::threads::BLOCKING_KEEP_ALIVE);
        runtime
    }
}

/// Parses the arguments of the program and runs the command.
pub fn main() -> ExitCode {
    let mut command = headings::group_commands(Arguments::command());
    let mut words = Vec::from_iter(std::env::args_os());
    command.build();
    spelling::rewrite(&command, &mut words).iter().for_each(|note| eprintln!("{note}"));
    let parsed =
        command.try_get_matches_from(words).and_then(|it| Ok((Arguments::from_arg_matches(&it)?, it)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return refuse(&error),
    };
    let outcome = watertable_daemon::run_to_end(arguments.runtime(), run(arguments));
    let hint = outcome.as_ref().err().and_then(|error| hints::of(error, &matches));
    let code = error::exit_code(outcome);
    hint.inspect(|hint| eprintln!("{hint}"));
    code
}

/// Prints the help that was asked for, or what is wrong with the arguments.
fn refuse(error: &clap::Error) -> ExitCode {
    // The user may have given the file, which then counts as the table.
    let missing = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_load =
        error.get(ContextKind::Usage).is_some_and(|usage| usage.to_string().contains("<TABLE> <FILE>"));
    if is_load && missing.as_deref() == Some("<FILE>") && error.kind() == ErrorKind::MissingRequiredArgument {
        eprintln!("error: give a table, and then a file: watertable load TABLE FILE");
        return ExitCode::from(2);
    }
    let is_plain = |argument: &str| escape(argument) == argument;
    if !error.use_stderr() || std::env::args_os().all(|argument| is_plain(&argument.to_string_lossy())) {
        error.exit();
    }
    // clap repeats arguments as they are, between its own colours and line breaks.
    eprintln!("{}", error.to_string().trim_end().replace("\n\n", ". "));
    ExitCode::from(2)
}

fn run(arguments: Arguments) -> LocalBoxFuture<'static, Result<(), Error>> {
    let Arguments { global, command } = arguments;
    match command {
        Command::Serve(arguments) => Box::pin(serve::run(*arguments, global)),
        Command::Apply(arguments) => Box::pin(async move { apply::run(&global, arguments).await }),
        Command::Follow(arguments) => Box::pin(async move { follow::run(&global, arguments).await }),
        Command::Dev(arguments) => Box::pin(async move { dev::run(&global, *arguments).await }),
        Command::Run(arguments) => Box::pin(async move { run::run(&global, *arguments).await }),
        Command::Proxy(arguments) => proxy::run(global, arguments),
        Command::Export(arguments) => export::run(global, arguments),
        Command::Backup(command) => Box::pin(async move { backup::run(&global, command).await }),
        Command::Restore(arguments) => Box::pin(async move { restore::run(&global, arguments).await }),
        Command::Undo(arguments) => Box::pin(async move { undo::run(&global, arguments).await }),
        Command::Demo(arguments) => Box::pin(demo::run(global.output, arguments)),
        Command::Table(command) => Box::pin(async move { table::run(&global, command).await }),
        Command::Item(command) => Box::pin(async move { item::run(&global, command).await }),
        Command::Sql(arguments) => Box::pin(async move { sql::run(&global, arguments).await }),
        Command::Load(arguments) => load::run(global, arguments),
        Command::Stream(command) => Box::pin(async move { stream::run(&global, command).await }),
        Command::Trigger(command) => Box::pin(async move { trigger::run(&global, command).await }),
        Command::Consumer(command) => consumer::run(global, command),
        Command::Sink(arguments) => Box::pin(async move { sink::run(&global, arguments).await }),
        Command::Verify(arguments) => verify::run(global, arguments),
        Command::Key(arguments) => Box::pin(async move { access_key::run(&global, arguments).await }),
        Command::Cluster(command) => Box::pin(async move { cluster::run(&global, command).await }),
        Command::Recover(arguments) => Box::pin(async move { recover::run(&global, arguments).await }),
        Command::Bench(command) => bench::run(global, command),
        Command::Completions { shell } => Box::pin(async move {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "watertable", &mut script);
            Ok(std::io::stdout().write_all(&script)?)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_command_once() {
        let help = headings::group_commands(Arguments::command()).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            let entry = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&entry).count(), 1, "{entry}");
        }
    }

    #[test]
    fn the_help_of_every_command_has_an_example() {
        let mut commands = vec![Arguments::command()];
        while let Some(mut command) = commands.pop() {
            commands.extend(command.get_subcommands().filter(|it| !it.is_hide_set()).cloned());
            let help = command.render_long_help().to_string();
            assert!(help.contains("\nExample"), "{help}");
        }
    }
}

//! The commands of the `tidings` program.
//!
//! [`setup`] prepares a machine, [`run`] starts nodes, [`local`] keeps one in the background, and [`backup`] saves one.
//! The commands in [`messages`], [`jobs`], [`claim`],
//! [`mcp`] and [`cluster`] reach a running node through [`client`]. [`tls`], [`passwd`], [`config`] and [`help`]
//! work without a node. No command contains a server: those are in [`tidings_servers`].

mod admin;
mod archive;
mod backup;
mod claim;
mod client;
mod cluster;
mod config;
mod default_data_dir;
mod help;
mod jobs;
mod local;
mod logging;
mod mcp;
mod messages;
mod node_files;
pub(crate) mod output;
mod passwd;
mod policy;
mod process_group;
mod release_0_6;
mod run;
mod setup;
mod signals;
mod state_dir;
mod tls;

use std::process::ExitCode;

use anyhow::Context;
use clap::builder::Resettable;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use tidings_servers::address::unquoted;
use tokio::runtime::Builder;

use cluster::{
    agents, claims, doctor, drain, explain, members, nodes, ready, revoke, top, topics, voters,
    watch,
};
use config::ConfigCommand;
use jobs::JobCommand;
use logging::LoggingArgs;
use mcp::sharing;
use messages::{get, history, notify, process_one, publish, reply, request, stream, subscribe};
use run::background::Background;
use run::dev;

/// Process groups and pub/sub among agents on many nodes, with no broker between them
#[derive(Debug, Parser)]
#[command(name = "tidings", version, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) logging: LoggingArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The command to run.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Init(setup::InitArgs),
    Join(setup::JoinArgs),
    Token(setup::TokenArgs),
    Leave(setup::LeaveArgs),
    Backup(backup::BackupArgs),
    Restore(backup::restore::RestoreArgs),
    Run(run::RunArgs),
    Start(local::start::StartArgs),
    Status(local::status::StatusArgs),
    Stop(local::stop::StopArgs),
    Logs(local::logs::LogsArgs),
    Dev(dev::DevArgs),
    #[command(name = "pub")]
    Publish(publish::PublishArgs),
    #[command(name = "sub")]
    Subscribe(subscribe::SubscribeArgs),
    Request(request::RequestArgs),
    Reply(reply::ReplyArgs),
    Get(get::GetArgs),
    History(Box<history::HistoryArgs>),
    Claim(claim::ClaimArgs),
    /// Submit, work on and inspect jobs: messages that are stored until a worker has finished them
    #[command(subcommand)]
    Job(JobCommand),
    /// Write and follow streams: output that others read while it grows
    #[command(subcommand)]
    Stream(stream::StreamCommand),
    Nodes(nodes::NodesArgs),
    Agents(agents::AgentsArgs),
    Topics(topics::TopicsArgs),
    Members(members::MembersArgs),
    Claims(claims::ClaimsArgs),
    Voters(voters::VotersArgs),
    Explain(explain::ExplainArgs),
    Watch(watch::WatchArgs),
    Top(top::TopArgs),
    Doctor(doctor::DoctorArgs),
    Ready(ready::ReadyArgs),
    Drain(drain::DrainArgs),
    Revoke(revoke::RevokeArgs),
    Reload(admin::ReloadArgs),
    /// Serve an agent in an MCP host, share MCP servers between machines, or act on behalf of one
    #[command(subcommand)]
    Mcp(McpCommand),
    Passwd(passwd::PasswdArgs),
    /// Create the certificates with which the nodes of a cluster authenticate each other
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Check, sign, install and show the rules that hold on all nodes of a cluster
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Show and check settings
    #[command(subcommand)]
    Config(ConfigCommand),
    Completions(help::CompletionsArgs),
    Man(help::ManArgs),
}

/// A command for an MCP host or server.
#[derive(Debug, Subcommand)]
pub(crate) enum McpCommand {
    Serve(mcp::serve::ServeArgs),
    Notices(mcp::notices::NoticesArgs),
    Notify(notify::NotifyArgs),
    Share(sharing::sharer::ShareArgs),
    Use(sharing::caller::UseArgs),
    List(sharing::list::ListArgs),
}

impl Cli {
    /// Reads the command line and the environment. Prints a problem, and then ends the process.
    pub(crate) fn read() -> Self {
        let matches = with_plain_variables(Self::command()).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

/// Makes an empty variable count as not set, and removes the quotes around the value of another.
fn with_plain_variables(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| {
        let Some(value) = arg.get_env().and_then(|name| std::env::var(name).ok()) else {
            return arg;
        };
        match unquoted(&value) {
            "" => arg.env(Resettable::Reset),
            plain if plain == value => arg,
            // Clap cannot change the value of a variable, but a flag wins over a default too.
            plain => arg
                .env(Resettable::Reset)
                .default_value(&*plain.to_owned().leak())
                .hide_default_value(true),
        }
    });
    command.mut_subcommands(with_plain_variables)
}

impl Command {
    /// The log level unless the user sets one. Only a node logs at `info`.
    pub(crate) fn log_level(&self) -> &'static str {
        if matches!(self, Self::Run(_)) {
            "info"
        } else {
            "warn"
        }
    }

    /// The node's directory, if the command is a node in the background, which logs to a file there.
    pub(crate) fn background(&self) -> Option<Background> {
        match self {
            Self::Run(args) => args.background(),
            _ => None,
        }
    }

    pub(crate) fn execute(self) -> anyhow::Result<ExitCode> {
        let done = |()| ExitCode::SUCCESS;
        let (node, client) = (Builder::new_multi_thread, Builder::new_current_thread);
        match self {
            Self::Subscribe(_)
            | Self::Reply(_)
            | Self::Claim(_)
            | Self::Watch(_)
            | Self::Mcp(McpCommand::Share(_))
            | Self::Job(JobCommand::Work(_))
                if std::process::id() == 1 =>
            {
                block_on(client(), process_one::supervise())
            }
            Self::Init(args) => setup::init(&args).map(done),
            Self::Join(args) => block_on(client(), setup::join(&args)).map(done),
            Self::Token(args) => setup::token(&args).map(done),
            Self::Leave(args) => setup::leave(&args).map(done),
            Self::Backup(args) => backup::backup(&args).map(done),
            Self::Restore(args) => block_on(client(), backup::restore::restore(&args)).map(done),
            Self::Run(args) => block_on(node(), run::run(&args)),
            Self::Start(args) => block_on(client(), local::start::start(&args)).map(done),
            Self::Status(args) => block_on(client(), local::status::status(&args)),
            Self::Stop(args) => block_on(client(), local::stop::stop(&args)).map(done),
            Self::Logs(args) => block_on(client(), local::logs::logs(&args)).map(done),
            Self::Dev(args) => block_on(node(), dev::dev(&args)),
            Self::Publish(args) => block_on(client(), publish::publish(args)).map(done),
            Self::Subscribe(args) => block_on(client(), subscribe::subscribe(args)),
            Self::Request(args) => block_on(client(), request::request(args)).map(done),
            Self::Reply(args) => block_on(client(), reply::reply(args)),
            Self::Get(args) => block_on(client(), get::get(args)).map(done),
            Self::History(args) => block_on(client(), history::history(*args)).map(done),
            Self::Claim(args) => block_on(client(), claim::claim(args)),
            Self::Job(command) => block_on(client(), command.execute()),
            Self::Stream(command) => block_on(client(), command.execute()).map(done),
            Self::Nodes(args) => block_on(client(), nodes::nodes(&args)).map(done),
            Self::Agents(args) => block_on(client(), agents::agents(&args)).map(done),
            Self::Topics(args) => block_on(client(), topics::topics(&args)).map(done),
            Self::Members(args) => block_on(client(), members::members(&args)).map(done),
            Self::Claims(args) => block_on(client(), claims::claims(&args)).map(done),
            Self::Voters(args) => block_on(client(), voters::voters(&args)).map(done),
            Self::Explain(args) => block_on(client(), explain::explain(&args)).map(done),
            Self::Watch(args) => block_on(client(), watch::watch(&args)).map(done),
            Self::Top(args) => block_on(client(), top::top(&args)),
            Self::Doctor(args) => block_on(client(), doctor::doctor(&args)).map(done),
            Self::Ready(args) => block_on(client(), ready::ready(&args)).map(done),
            Self::Drain(args) => block_on(client(), drain::drain(&args)).map(done),
            Self::Revoke(args) => block_on(client(), revoke::revoke(&args)).map(done),
            Self::Mcp(McpCommand::Serve(args)) => {
                block_on(client(), mcp::serve::serve(args)).map(done)
            }
            Self::Mcp(McpCommand::Notices(args)) => block_on(client(), mcp::notices::notices(args)),
            Self::Mcp(McpCommand::Notify(args)) => {
                block_on(client(), notify::notify(args)).map(done)
            }
            Self::Mcp(McpCommand::Share(args)) => {
                block_on(client(), sharing::sharer::share(args)).map(done)
            }
            Self::Mcp(McpCommand::Use(args)) => {
                block_on(client(), sharing::caller::use_server(args)).map(done)
            }
            Self::Mcp(McpCommand::List(args)) => {
                block_on(client(), sharing::list::list(&args)).map(done)
            }
            Self::Reload(args) => admin::reload(&args).map(done),
            Self::Passwd(args) => passwd::passwd(&args).map(done),
            Self::Tls(command) => command.execute().map(done),
            Self::Policy(command) => block_on(client(), command.execute()).map(done),
            Self::Config(ConfigCommand::Check(args)) => config::check(&args).map(done),
            Self::Config(ConfigCommand::Example) => config::example().map(done),
            Self::Completions(args) => help::completions(&args, Cli::command()).map(done),
            Self::Man(args) => help::man(&args, Cli::command()).map(done),
        }
    }
}

fn block_on<T>(
    mut builder: Builder,
    command: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let runtime = builder
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(command);
    // This drops all tasks, but does not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_and_flag_has_a_help_text() {
        fn check(command: &clap::Command) {
            assert!(
                command.get_about().is_some(),
                "{} has no text",
                command.get_name()
            );
            for arg in command.get_arguments() {
                assert!(
                    arg.get_help().is_some(),
                    "{} {}",
                    command.get_name(),
                    arg.get_id()
                );
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }
}

use std::io::{IsTerminal, Read};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::Args;
use tidings::assured::{MIN_MEMBERS_HEADER, MemberOutcome, Outcome, WaitFor};
use tidings::config::Time;
use tidings::kept::KEEP_HEADER;
use tidings::monitoring::TRACEPARENT_HEADER;
use tidings::{Headers, MemberId, Message, NodeId, Receipt, Topic};
use tidings_servers::api::AssuredAnswer;

use super::history::is_recorded;
use crate::cli::client::connection::Client;
use crate::cli::client::nats::ClientArgs;
use crate::cli::messages::program::TRACE_CONTEXT;
use crate::cli::output::{self, counted, or_dash, table};

/// Publish a message, and return once the node has
/// taken it, or with --assured once all members have
///
/// Standard error says how many subscribers on this node and how many other nodes the message
/// went to, and warns if there were none. A warning does not change the exit status.
#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    audience: AudienceArgs,
    /// Keep the message for subscribers that come later: until it is replaced, or for a time as in --keep=1h
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, conflicts_with_all = ["assured", "local", "node", "member"])]
    keep: Option<Option<Time<1, 2_592_000_000>>>,
    /// Publish nothing, and remove the kept message of the topic
    #[arg(long, conflicts_with_all = ["payload", "keep", "assured", "local", "node", "member"])]
    clear: bool,
    /// How many times to publish the message
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: u64,
    /// Wait until every member has taken the message, print
    /// the outcome for each, and fail unless all have taken it
    #[arg(long, conflicts_with_all = ["count", "local", "node", "member"])]
    assured: bool,
    /// Fail, and send nothing, unless the topic has this many members; a queue group counts
    /// as one [default: 1, or 0 on a topic with a history]
    #[arg(long, value_name = "N", requires = "assured")]
    min_members: Option<usize>,
    /// How long to wait for the members, 1 ms to 10 min
    #[arg(long, value_name = "TIME", default_value = "5s", requires = "assured")]
    timeout: Time<1, 600_000>,
    /// Print the outcomes as JSON
    #[arg(long, requires = "assured")]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The receivers of a message, if not all subscribers.
#[derive(Debug, Args)]
pub(crate) struct AudienceArgs {
    /// Send only to subscribers on the node that this command connects to
    #[arg(long, conflicts_with = "node")]
    local: bool,
    /// Send only to subscribers on the node of this name
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// Send only to the member with this id, on any node; `tidings members` shows the ids
    #[arg(long, value_name = "ID", conflicts_with_all = ["local", "node"])]
    member: Option<MemberId>,
}

impl AudienceArgs {
    /// Returns the header that chooses the receivers.
    pub(crate) fn header(&self) -> Option<(&'static str, String)> {
        let local = self.local.then(|| ("Tidings-Reach", "local".into()));
        let node = self
            .node
            .as_ref()
            .map(|node| ("Tidings-Node", node.to_string()));
        let member = self.member.map(|id| ("Tidings-Member", id.to_string()));
        local.or(node).or(member)
    }
}

/// The message to send.
#[derive(Debug, Args)]
pub(crate) struct MessageArgs {
    /// The topic
    #[arg(value_parser = Topic::parse)]
    topic: Topic,
    /// The payload; `-` reads standard input to its end, and
    /// so does no payload unless standard input is a terminal
    payload: Option<String>,
    /// A header to send along; may be repeated
    #[arg(long, value_name = "NAME:VALUE", value_parser = parse_header)]
    header: Vec<(String, String)>,
}

impl MessageArgs {
    /// Builds the message, and reads its payload. The headers of `flags` come first, because the
    /// first header of a name counts.
    pub(crate) fn read(self, flags: &[Option<(&str, String)>]) -> anyhow::Result<Message> {
        let mut headers = Headers::default();
        for (name, value) in flags.iter().flatten() {
            headers = headers.with(name, value)?;
        }
        for (name, value) in self.header {
            headers = headers.with(&name, &value)?;
        }
        // A script that `tidings sub --run` has started continues the trace of its message.
        if headers.get(TRACEPARENT_HEADER).is_none() {
            for (header, variable) in TRACE_CONTEXT {
                if let Some(value) = std::env::var(variable).ok().filter(|text| !text.is_empty()) {
                    headers = headers.with(header, &value)?;
                }
            }
        }
        Ok(Message::new(self.topic, read_payload(self.payload)?).with_headers(headers))
    }
}

pub(crate) async fn publish(mut args: PublishArgs) -> anyhow::Result<()> {
    let flags = [
        args.audience.header(),
        args.keep.map(|time| {
            (
                KEEP_HEADER,
                time.map_or("true".into(), |time| time.to_string()),
            )
        }),
        args.clear.then(|| (KEEP_HEADER, "clear".into())),
        args.min_members
            .map(|min| (MIN_MEMBERS_HEADER, min.to_string())),
    ];
    if args.clear {
        args.message.payload = Some(String::new());
    }
    let message = args.message.read(&flags)?;
    let mut client = args.client.connect().await?;
    if args.assured {
        return assured(&mut client, message, args.timeout, args.json).await;
    }
    for _ in 0..args.count {
        client.publish(&message).await?;
    }
    client.flush().await?;
    if let Some(sum) = client.take_receipt().filter(|_| !args.clear) {
        let is_unheard = sum == Receipt::default();
        let is_kept = args.keep.is_some()
            || is_unheard
                && args.audience.header().is_none()
                && is_recorded(client, &message.topic).await;
        for line in describe_receipts(&sum, &message.topic, args.count, is_kept) {
            output::write_stderr(line);
        }
    }
    Ok(())
}

/// Publishes an assured message and prints the outcome for each member.
async fn assured(
    client: &mut Client,
    mut message: Message,
    timeout: Time<1, 600_000>,
    as_json: bool,
) -> anyhow::Result<()> {
    message.headers = message
        .headers
        .with("Tidings-Assured", &timeout.to_string())?;
    let answer: AssuredAnswer = client.ask(message, timeout.get()).await?;
    output::write_stdout(match as_json {
        true => serde_json::to_string(&answer)? + "\n",
        false => render(&answer),
    })?;
    let wanted = match answer.wait_for {
        WaitFor::Acknowledged => Outcome::Acknowledged,
        _ => Outcome::Taken,
    };
    let is_done = |one: &&MemberOutcome| [wanted, Outcome::Acknowledged].contains(&one.outcome);
    let all = answer.members.len();
    let lacking = all - answer.members.iter().filter(is_done).count();
    ensure!(
        lacking == 0,
        "{lacking} of {all} members have not {wanted} the message"
    );
    ensure!(
        answer.complete,
        "the history may lose the message, because {}",
        match answer.copies_on_disk {
            Some(0) => "neither another node nor this node's disk has it",
            _ => "this node is cut off from its peers, and has the only copy",
        }
    );
    if (answer.copies, answer.copies_on_disk) == (Some(1), Some(0)) {
        output::write_stderr(
            "warning: the message is in memory only, because its node has no data directory",
        );
    }
    Ok(())
}

fn render(answer: &AssuredAnswer) -> String {
    let heading = ["NODE", "AGENT", "MEMBER", "OUTCOME"];
    table(&heading, &answer.members, |member| {
        vec![
            member.node.to_string(),
            or_dash(member.agent.as_ref()),
            member.member.to_string(),
            member.outcome.to_string(),
        ]
    })
}

fn read_payload(given: Option<String>) -> anyhow::Result<Bytes> {
    let mut stdin = std::io::stdin();
    match given {
        Some(payload) if payload != "-" => Ok(payload.into()),
        None if stdin.is_terminal() => {
            bail!("the payload is missing; pass it as an argument or on standard input")
        }
        _ => {
            let mut payload = Vec::new();
            stdin
                .read_to_end(&mut payload)
                .context("cannot read standard input")?;
            Ok(payload.into())
        }
    }
}

fn parse_header(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text
        .split_once(':')
        .context("a header must have the form NAME:VALUE")?;
    let (name, value) = (name.to_owned(), value.trim().to_owned());
    Headers::default().with(&name, &value)?;
    Ok((name, value))
}

/// Tells where `count` messages have gone. A node sends one copy to each other node, which finds
/// its own subscribers. So a receipt counts local subscribers, and beyond those only nodes.
fn describe_receipts(sum: &Receipt, topic: &Topic, count: u64, is_kept: bool) -> Vec<String> {
    let Receipt {
        local,
        nodes,
        held,
        dropped,
        ..
    } = *sum;
    let mut lines = Vec::new();
    if local + nodes > 0 {
        lines.push(match count {
            1 => format!(
                "sent to {} on this node and to {}",
                counted(local, "subscriber", "subscribers"),
                counted(nodes, "other node", "other nodes"),
            ),
            _ => format!(
                "sent {count} messages: {} to subscribers on this node, {nodes} to other nodes",
                counted(local, "copy", "copies"),
            ),
        });
    }
    if held > 0 {
        let copies = counted(held, "copy", "copies");
        lines.push(format!(
            "holding {copies} for nodes that are down, in case they return"
        ));
    }
    if dropped > 0 {
        let copies = counted(dropped, "copy", "copies");
        lines.push(format!("warning: dropped {copies} for lack of room"));
    }
    if lines.is_empty() {
        lines.push(match is_kept {
            true => format!("kept for later; nobody receives {topic} now"),
            false => format!("warning: nobody received the message on {topic}"),
        });
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_cut_at_its_first_colon() {
        assert_eq!(
            parse_header("Trace: a:b ").unwrap(),
            ("Trace".into(), "a:b".into())
        );
        assert!(parse_header("Trace").is_err());
        assert!(parse_header("Tr ace: 1").is_err());
        assert!(parse_header("Trace: 1\r\nOther: 2").is_err());
    }

    #[test]
    fn dropped_and_held_copies_do_not_count_as_sent() {
        let describe = |local, nodes, held, dropped| {
            let mut sum = Receipt::default();
            (sum.local, sum.nodes, sum.held, sum.dropped) = (local, nodes, held, dropped);
            describe_receipts(&sum, &Topic::parse("t").unwrap(), 1, false)
        };
        let warning = "warning: dropped 1 copy for lack of room";
        assert_eq!(describe(0, 0, 0, 1), [warning]);
        let sent = "sent to 2 subscribers on this node and to 1 other node";
        assert_eq!(describe(2, 1, 0, 1), [sent, warning]);
        let held = "holding 1 copy for nodes that are down, in case they return";
        assert_eq!(describe(0, 0, 1, 0), [held]);
    }
}

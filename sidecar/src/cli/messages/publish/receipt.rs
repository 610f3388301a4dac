//! Tells the user where published messages have gone.
//!
//! A node sends one copy to each other node, which finds its own subscribers. So the
//! publisher's node can count subscribers of its own, and elsewhere only nodes.

use tidings::Topic;
use tidings_servers::api::ReceiptAnswer;

/// Returns the lines for the sum of the receipts of `count` messages.
pub(super) fn describe(
    sum: &ReceiptAnswer,
    topic: &Topic,
    count: u64,
    is_kept: bool,
) -> Vec<String> {
    let ReceiptAnswer {
        local,
        nodes,
        held,
        dropped,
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

fn counted(number: usize, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_and_held_copies_do_not_count_as_sent() {
        let describe = |local, nodes, held, dropped| {
            let sum = ReceiptAnswer {
                local,
                nodes,
                held,
                dropped,
            };
            describe(&sum, &Topic::parse("t").unwrap(), 1, false)
        };
        let warning = "warning: dropped 1 copy for lack of room";
        assert_eq!(describe(0, 0, 0, 1), [warning]);
        let sent = "sent to 2 subscribers on this node and to 1 other node";
        assert_eq!(describe(2, 1, 0, 1), [sent, warning]);
        let held = "holding 1 copy for nodes that are down, in case they return";
        assert_eq!(describe(0, 0, 1, 0), [held]);
    }
}

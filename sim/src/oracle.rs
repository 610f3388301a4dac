//! The invariants of every simulation, one in each file.
//! Oracles only observe, and never change what happens.
//!
//! - At any time they check [`order`], [`members_only`], [`mailbox`], [`accounting`],
//!   [`needless_loss`], [`gossip`], [`barrier`], [`assurance`], [`questions`] and [`streams`].
//! - Once the network is whole, they check [`views`], [`detection`] and [`links`].
//! - At the end they check [`delivery`], [`gaps`], [`monitor`], [`changes`], [`kept`] and [`progress`],
//!   and once more [`accounting`], [`assurance`], [`barrier`], [`questions`] and [`streams`].

use tidings::Stats;

use crate::journal::event::TraceEvent;
use crate::journal::ground_truth::GroundTruth;
use crate::journal::links::{LinkEnd, LinkTraffic};

/// Every accepted message is accounted for.
pub mod accounting;
pub(crate) mod all;
mod arrival_log;
/// The outcomes of assured messages are true.
pub mod assurance;
/// A node that has confirmed a subscription sends to it.
pub mod barrier;
/// Listeners at MCP server replicas are notified of changes.
pub mod changes;
/// Published messages arrive.
pub mod delivery;
/// Dead nodes are noticed in time, and live ones are not declared dead.
pub mod detection;
/// Lost messages are reported.
pub mod gaps;
/// Honest nodes accept each other's gossip.
pub mod gossip;
/// Late subscribers get the last kept message, and all agree on it.
pub mod kept;
/// Links between nodes hold.
pub mod links;
/// Mailboxes are bounded.
pub mod mailbox;
/// Only members receive messages.
pub mod members_only;
/// Watches report everything exactly once.
pub mod monitor;
/// Living nodes lose nothing while hold and room last.
pub mod needless_loss;
/// Messages arrive in order, and none arrives twice.
pub mod order;
/// No publisher waits for ever, or for a node that is down.
pub mod progress;
/// Every request gets a reply, or the reason why there is none.
pub mod questions;
#[cfg(test)]
mod scene;
/// Followers receive streams as they were written.
pub mod streams;
/// Views match the ground truth.
pub mod views;

/// An invariant, with the state that it needs. Its
/// methods return an error that describes the violation.
pub trait Oracle: Send {
    /// Checks an event. The ground truth does not include the event yet.
    fn check_event(&mut self, _event: &TraceEvent, _truth: &GroundTruth) -> Result<(), String> {
        Ok(())
    }

    /// Checks the counters of a node since its start.
    fn check_counters(
        &mut self,
        _host: usize,
        _stats: &Stats,
        _truth: &GroundTruth,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Checks the links that a node reports at this moment.
    fn check_links(
        &mut self,
        _host: usize,
        _links: &[LinkEnd],
        _truth: &GroundTruth,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Checks the traffic on the links that a node reports at this moment.
    fn check_traffic(
        &mut self,
        _host: usize,
        _links: &[LinkTraffic],
        _truth: &GroundTruth,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Makes the final checks, when all messages have had time to arrive.
    fn finish(&mut self, _truth: &GroundTruth) -> Result<(), String> {
        Ok(())
    }
}

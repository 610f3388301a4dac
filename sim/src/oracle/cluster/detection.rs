use std::time::Duration;

use tidings::Config;

use crate::journal::{GroundTruth, Oracle, Phase, TraceEvent};

/// Returns the time that views may take to match the ground truth, once the network is whole.
///
/// A link that is broken at one end only is noticed after the idle timeout. Then the node must
/// be dialled again. That takes a few tries, each after the longest pause between dials, and one
/// handshake may time out. After that gossip must reach every node and be received a few times.
pub fn healing_bound(config: &Config, nodes: usize) -> Duration {
    let links = &config.links;
    let rounds = 12 + 3 * nodes.max(2).ilog2();
    links.idle_timeout.get()
        + 2 * (links.redial_max.get() + links.handshake_timeout.get())
        + 4 * config.gossip.rejoin_interval.get()
        + rounds * config.gossip.interval.get()
}

/// Returns the time that links may take to find their best paths, once the views are right.
///
/// Both ends of a relayed link try the direct path at least every 8 s, and more rarely in a large
/// cluster. Through two NATs the second attempt succeeds.
pub fn path_bound(config: &Config, nodes: usize) -> Duration {
    let pause = Duration::from_secs(8) * (nodes as u32 / 8).max(1);
    3 * (pause + config.links.handshake_timeout.get())
}

/// Returns the time that a dead node may stay in the views of the others, in a quiet network.
///
/// The failure detector takes eight to ten gossip intervals, and at least
/// `silence_min`. News of the last heartbeats goes round for a few intervals more.
pub fn detection_bound(config: &Config) -> Duration {
    config.gossip.silence_min.get() + 16 * config.gossip.interval.get()
}

/// In a quiet network no live node is declared dead.
///
/// Neither is one before the network has first lost packets for another reason than load, however
/// slow and busy its links are. Then only a node that was frozen may be taken for dead. It must not
/// blame the others for the silence when it resumes.
#[derive(Debug, Default)]
pub struct FalseDeath;

impl Oracle for FalseDeath {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let TraceEvent::NodeDown {
            on,
            host,
            incarnation,
            ..
        } = event
        else {
            return Ok(());
        };
        let is_quiet = matches!(truth.phase, Phase::Quiet | Phase::Detection);
        let is_excused = truth.was_lossy || truth.hosts[*host].was_frozen;
        if (is_quiet || !is_excused) && truth.hosts[*host].running == Some(*incarnation) {
            return Err(format!(
                "false death: host {on} takes host {host} for dead, although it runs"
            ));
        }
        Ok(())
    }
}

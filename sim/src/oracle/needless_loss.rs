use std::collections::{BTreeMap, BTreeSet};

use crate::journal::{GroundTruth, LinkTraffic, Oracle, SessionNumber, TraceEvent};

/// Two living nodes lose nothing, and report no gap, unless a hold or the room ran out.
///
/// - A gap of unknown size needs a hold that ran out, at either end.
/// - Without that, gaps cover only frames that their sender counted as dropped. (`delivery`
///   checks that it dropped them for lack of room, when they were published.)
/// - Frames are lost with a link only if their sender's hold ran out.
/// - A publisher that waits when it is asked to always finds room, on any sound network, unless
///   others can use up the memory budget of its node.
///
/// The first three are checked between hosts that still run their first nodes,
/// because gaps do not name incarnations. The last is checked while all hosts do.
#[derive(Debug, Default)]
pub struct NeedlessLoss {
    /// The sessions that flood, and wait when they are asked to.
    patient: BTreeSet<SessionNumber>,
    /// The frames that gaps have reported, by the reporting host, the sender and the receiver.
    reported: BTreeMap<(usize, usize, usize), u64>,
    /// The frames that each host has dropped for each other one.
    dropped: BTreeMap<(usize, usize), u64>,
}

impl Oracle for NeedlessLoss {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match *event {
            TraceEvent::Flooding {
                session,
                waits: true,
                ..
            } => _ = self.patient.insert(session),
            TraceEvent::Published {
                session,
                number,
                ref refused,
                ..
            } => {
                if let Some(to) = refused.first()
                    && self.patient.contains(&session)
                    && !truth.has_small_budget
                    && is_only_loaded(truth)
                {
                    return Err(format!(
                        "needless loss: message {number} of session {session} was dropped for host \
                         {to}, although its publisher waits and the link moves"
                    ));
                }
            }
            TraceEvent::Gap {
                on,
                from,
                to,
                frames: Some(frames),
            } => {
                *self.reported.entry((on, from, to)).or_default() += frames;
            }
            TraceEvent::Gap {
                on,
                from,
                to,
                frames: None,
            } if is_unbroken(from, to, truth) && is_unbroken(to, from, truth) => {
                return Err(format!(
                    "needless loss: host {on} reports a gap of unknown size from host {from} to \
                     host {to}, although no hold ran out"
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_traffic(
        &mut self,
        host: usize,
        links: &[LinkTraffic],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        for link in links {
            let peer = link.end.to;
            self.dropped.insert((host, peer), link.dropped);
            if link.in_run.lost > 0 && is_unbroken(peer, host, truth) {
                return Err(format!(
                    "needless loss: host {host} counts {} frames of host {peer} as lost with a \
                     link, although the hold of host {peer} never ran out",
                    link.in_run.lost
                ));
            }
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for (&(on, from, to), &frames) in &self.reported {
            let dropped = self.dropped.get(&(from, to)).copied().unwrap_or_default();
            if frames > dropped && is_unbroken(from, to, truth) {
                return Err(format!(
                    "needless loss: host {on} reports gaps of {frames} frames from host {from} to \
                     host {to}, but only {dropped} were dropped, and no hold ran out"
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether both hosts run their first nodes, and the sender's hold never ran out.
fn is_unbroken(from: usize, to: usize, truth: &GroundTruth) -> bool {
    let run = |host| truth.run(host).filter(|_| truth.is_first_run(host));
    let runs = run(from).zip(run(to));
    runs.is_some_and(|(on, peer)| {
        truth
            .absences
            .run_out_after(on, peer, 0, truth.at)
            .is_none()
    })
}

/// Returns whether nothing but load and slow links has happened so far.
fn is_only_loaded(truth: &GroundTruth) -> bool {
    let is_well = |host: usize| truth.is_first_run(host) && !truth.hosts[host].was_frozen;
    !truth.was_lossy && (0..truth.hosts.len()).all(is_well)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::scene::{HOLD, Scene, member};

    fn gap(frames: Option<u64>) -> TraceEvent {
        TraceEvent::Gap {
            on: 1,
            from: 0,
            to: 1,
            frames,
        }
    }

    #[test]
    fn a_gap_needs_a_hold_that_ran_out() {
        for (absence, holds) in [(HOLD / 2, false), (HOLD, true)] {
            let mut scene = Scene::<NeedlessLoss>::with_member();
            scene.be_absent(absence);
            assert_eq!(scene.try_record(gap(None)).is_ok(), holds);
            scene.record(gap(Some(1)));
            assert_eq!(scene.oracle.finish(&scene.truth).is_ok(), holds);
        }
    }

    #[test]
    fn a_publisher_that_waits_is_refused_only_after_a_fault() {
        for was_lossy in [false, true] {
            let mut scene = Scene::<NeedlessLoss>::with_member();
            scene.truth.was_lossy = was_lossy;
            scene.record(TraceEvent::Flooding {
                session: 0,
                flooding: true,
                waits: true,
            });
            let refused = scene.published(&[member()], 0, 0, &[1]);
            assert_eq!(scene.try_record(refused).is_ok(), was_lossy);
        }
    }
}

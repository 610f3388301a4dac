//! The thread that carries packets between two TUN devices, as the model decides.

use std::io::ErrorKind;
use std::iter::from_fn;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use tappers::Tun;
use tokio::time::Instant;

use crate::link::model::{Conditions, Direction};

/// The size of the largest packet, as on Ethernet.
pub(super) const MTU: usize = 1500;
/// How many packets are read or written in a row, so that neither direction delays the other.
const TURN_PACKETS: usize = 64;
/// The shortest sleep. Waking for each packet of a fast link would take most of a core.
const SLEEP_MIN: Duration = Duration::from_micros(100);
/// The longest sleep, and so the time that the thread needs to notice new conditions or its end.
const SLEEP_MAX: Duration = Duration::from_millis(10);
/// The change of the thread's nice value. A real link does not wait for a processor.
const NICE_CHANGE: i32 = -10;

/// A running link. Dropping this ends its thread, which removes the devices.
#[derive(Debug)]
pub(super) struct Wire {
    /// Holds one change. A further change waits until the thread has taken it.
    changes: SyncSender<Conditions>,
}

impl Wire {
    /// Joins two devices, which must not block. The seed chooses the packets that are lost.
    pub(super) fn start(devices: [Tun; 2], conditions: Conditions, seed: u64) -> Self {
        let (changes, changed) = sync_channel(1);
        let directions = [seed, !seed].map(|seed| Direction::new(conditions, seed));
        thread::spawn(move || {
            // Only root may raise a priority. Without it, the delays are less exact.
            let _ = rustix::process::nice(NICE_CHANGE);
            if let Err(error) = carry(&devices, directions, &changed) {
                eprintln!("the emulated link failed: {error:#}");
            }
        });
        Self { changes }
    }

    /// Applies other conditions to the packets that are sent from now on.
    pub(super) fn change(&self, conditions: Conditions) -> Result<()> {
        let sent = self.changes.send(conditions).ok();
        sent.context("the emulated link has stopped")
    }
}

/// Carries packets until the [`Wire`] is dropped. Each direction begins at the device with its index.
fn carry(
    devices: &[Tun; 2],
    mut directions: [Direction; 2],
    changed: &Receiver<Conditions>,
) -> Result<()> {
    let start = Instant::now();
    loop {
        match changed.try_recv() {
            Ok(conditions) => directions
                .iter_mut()
                .for_each(|d| d.conditions = conditions),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
        let now = start.elapsed();
        let mut has_backlog = false;
        for (from, direction) in directions.iter_mut().enumerate() {
            has_backlog |= read(&devices[from], direction, now)? == TURN_PACKETS;
            has_backlog |= write(&devices[1 - from], direction, now)? == TURN_PACKETS;
        }
        if !has_backlog {
            sleep(SLEEP_MIN);
            let next = directions.iter().filter_map(Direction::next_arrival).min();
            let until_next = next.map_or(SLEEP_MAX, |next| next.saturating_sub(start.elapsed()));
            wait_for_packet(devices, until_next.min(SLEEP_MAX))?;
        }
    }
}

/// Takes the packets that a host has sent, and returns their number.
fn read(device: &Tun, direction: &mut Direction, now: Duration) -> Result<usize> {
    let mut buffer = [0; MTU];
    for count in 0..TURN_PACKETS {
        match device.recv(&mut buffer) {
            Ok(bytes) => direction.send(now, &buffer[..bytes]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(count),
            Err(error) => return Err(error).context("read a packet"),
        }
    }
    Ok(TURN_PACKETS)
}

/// Gives a host the packets that have arrived, and returns their number.
fn write(device: &Tun, direction: &mut Direction, now: Duration) -> Result<usize> {
    let mut count = 0;
    for packet in from_fn(|| direction.receive(now)).take(TURN_PACKETS) {
        device.send(&packet).context("write a packet")?;
        count += 1;
    }
    Ok(count)
}

fn wait_for_packet(devices: &[Tun; 2], timeout: Duration) -> Result<()> {
    let mut readable = devices.each_ref().map(|d| PollFd::new(d, PollFlags::IN));
    let timeout = Timespec::try_from(timeout)?;
    retry_on_intr(|| poll(&mut readable, Some(&timeout)))?;
    Ok(())
}

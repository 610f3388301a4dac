//! Adjusts the window of another congestion controller.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use super::spare_packet::SparePacket;

pub(super) struct AdjustedFactory {
    pub(super) inner: Arc<dyn ControllerFactory + Send + Sync>,
    /// Gives one of quinn's controllers the [`SparePacket`] that the adaptive one has built in.
    pub(super) adds_spare: bool,
    /// Begins a connection with single packets, for a path whose queue drops the rest of each burst.
    ///
    /// The first message of each side of TLS takes two packets. quinn repeats both together and in the same
    /// order, so the second would never cross such a path. But if the second is still unsent, it leads the
    /// first repetition. On a good path this costs a round trip.
    pub(super) starts_singly: bool,
}

struct Adjusted {
    inner: Box<dyn Controller>,
    spare: Option<SparePacket>,
    packet_bytes: u64,
    /// The window until the first acknowledgement.
    first_window: Option<u64>,
}

impl ControllerFactory for AdjustedFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Adjusted {
            inner: Arc::clone(&self.inner).build(now, mtu),
            spare: self.adds_spare.then(SparePacket::default),
            packet_bytes: mtu.into(),
            // quinn sends no packet that would fill the window.
            first_window: self.starts_singly.then_some(u64::from(mtu) + 1),
        })
    }
}

impl Controller for Adjusted {
    fn on_sent(&mut self, now: Instant, bytes: u64, packet: u64) {
        if let Some(spare) = &mut self.spare {
            spare.record_sent(bytes, self.inner.window());
        }
        self.inner.on_sent(now, bytes, packet);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_idle: bool,
        rtt: &RttEstimator,
    ) {
        if let Some(spare) = &mut self.spare {
            spare.record_round_trip(rtt.min());
        }
        self.first_window = None;
        self.inner.on_ack(now, sent, bytes, is_idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, is_idle: bool, largest: Option<u64>) {
        if let Some(spare) = &mut self.spare {
            spare.record_acknowledgement(in_flight);
        }
        self.inner.on_end_acks(now, in_flight, is_idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        if let Some(spare) = &mut self.spare {
            spare.record_lost(lost);
        }
        self.inner
            .on_congestion_event(now, sent, is_persistent, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.packet_bytes = mtu.into();
        self.inner.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        match (self.first_window, &self.spare) {
            (Some(window), _) => window,
            (None, Some(spare)) => spare.widen(self.inner.window(), self.packet_bytes),
            (None, None) => self.inner.window(),
        }
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let inner = self.inner.clone_box();
        Box::new(Self { inner, ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

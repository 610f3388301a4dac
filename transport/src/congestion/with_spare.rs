//! Gives quinn's own controllers the [`SparePacket`] that the adaptive one has built in.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use super::spare_packet::SparePacket;

pub(super) struct WithSpareFactory<F>(pub(super) Arc<F>);

struct WithSpare {
    inner: Box<dyn Controller>,
    spare: SparePacket,
    packet_bytes: u64,
}

impl<F: ControllerFactory> ControllerFactory for WithSpareFactory<F> {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(WithSpare {
            inner: Arc::clone(&self.0).build(now, mtu),
            spare: SparePacket::new(),
            packet_bytes: mtu.into(),
        })
    }
}

impl Controller for WithSpare {
    fn on_sent(&mut self, now: Instant, bytes: u64, packet: u64) {
        self.spare.record_sent(bytes, self.inner.window());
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
        self.spare.record_round_trip(rtt.min());
        self.inner.on_ack(now, sent, bytes, is_idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, is_idle: bool, largest: Option<u64>) {
        self.spare.record_acknowledgement(in_flight);
        self.inner.on_end_acks(now, in_flight, is_idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        self.spare.record_lost(lost);
        self.inner
            .on_congestion_event(now, sent, is_persistent, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.packet_bytes = mtu.into();
        self.inner.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.spare.widen(self.inner.window(), self.packet_bytes)
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            inner: self.inner.clone_box(),
            spare: self.spare.clone(),
            packet_bytes: self.packet_bytes,
        })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

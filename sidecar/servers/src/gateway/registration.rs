use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings::gateway::Charge;
use tokio::time::Instant;

use super::client::Client;
use super::clients::Clients;
use super::clients::connection_record::ConnectionRecord;
use super::config::GatewayConfig;
use super::protocol::info::{Announcement, Info, TlsOffer};
use super::protocol::op::Op;
use super::protocol::output::Output;
use super::protocol::reply;
use super::transport::close_reason::CloseReason;
use super::transport::peer::Peer;
use tidings::Delivery;

/// How often a client under backpressure gets a sign of life.
const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_secs(2);

/// A connection's entry among the clients of the gateway, until it is dropped. It records the
/// client's traffic and the last announcement that the client has received.
///
/// As the NATS server does, it sends INFO again after the client's first PONG. Some clients learn
/// the addresses of the other nodes only from that one.
#[derive(Debug)]
pub(crate) struct ClientRegistration {
    clients: Clients,
    /// The text that the client may sign to authenticate.
    pub(crate) nonce: Option<String>,
    pub(crate) record: Arc<ConnectionRecord>,
    pub(crate) peer: Peer,
    /// The local address of the connection. `None` for a Unix socket.
    local: Option<SocketAddr>,
    /// The TLS fields of INFO.
    tls: TlsOffer,
    /// Whether the client can use the addresses of other nodes, which are for TCP.
    pub(crate) can_move: bool,
    /// Counts the connection in the account of its session.
    pub(crate) charge: Option<Charge>,
    /// Whether the client was admitted while the node had no identities.
    pub(crate) is_open_access: bool,
    /// The last announcement that the client has received since its first PONG.
    announced: Option<Arc<Announcement>>,
    /// Whether there may be an announcement that the client has not received.
    may_have_announcement: bool,
    is_drain_announced: bool,
    /// When the client was sent a PING that it has not answered yet.
    pub(crate) pinged_at: Option<Instant>,
    /// When the next sign of life is due. `None` without backpressure since the client's last PING.
    sign_of_life_at: Option<Instant>,
    /// The numbers of messages and of subscriptions at the last update.
    last_activity: (u64, usize),
    /// Why the connection ends.
    pub(crate) close_reason: CloseReason,
}

impl ClientRegistration {
    /// Adds a client to the gateway.
    pub(crate) fn enter(
        clients: &Clients,
        peer: Peer,
        local: Option<SocketAddr>,
        tls: TlsOffer,
    ) -> Box<Self> {
        let addr = peer.addr();
        // In lists, the client of a Unix socket has an address of zeros.
        let listed = addr.unwrap_or_else(|| SocketAddr::from(([0; 4], 0)));
        let record = clients.enter(listed);
        // Boxed, because it would take up its size twice when it is moved with the connection.
        Box::new(Self {
            clients: clients.clone(),
            nonce: clients.config().identities.nonce(),
            record,
            can_move: addr.is_some(),
            charge: None,
            is_open_access: false,
            peer,
            local,
            tls,
            announced: None,
            may_have_announcement: true,
            is_drain_announced: false,
            pinged_at: None,
            sign_of_life_at: None,
            last_activity: (0, 0),
            close_reason: CloseReason::Disconnected(io::ErrorKind::UnexpectedEof),
        })
    }

    /// Returns the settings of the gateway.
    pub(crate) fn config(&self) -> &GatewayConfig {
        self.clients.config()
    }

    /// Returns the INFO for a new client.
    pub(crate) fn greeting(&self) -> Output {
        let mut greeting = Output::default();
        reply::info(&mut greeting, &self.info(&self.clients.announcement()));
        greeting
    }

    /// Notes that there may be a new announcement, and answers those who ask about the client's
    /// subscriptions. Returns true if the session has to be finished. It then gets no new messages,
    /// and its inbox ends after those that already wait.
    pub(crate) fn take_notification(&mut self, client: &mut Client) -> bool {
        self.may_have_announcement = true;
        client.end_workers_if_draining();
        self.record
            .answer_inquiries(|part| client.part_of_subscriptions(part));
        self.record.is_to_end()
    }

    /// Sends the newest announcement to the client, if it can handle it and has not received it.
    pub(crate) fn send_announcement(&mut self, client: &mut Client) {
        if !self.may_have_announcement || !client.takes_info() {
            return;
        }
        self.may_have_announcement = false;
        let newest = self.clients.announcement();
        let is_known = |announced| Arc::ptr_eq(announced, &newest);
        if !self.announced.as_ref().is_some_and(is_known) {
            let is_drain =
                newest.is_draining && !std::mem::replace(&mut self.is_drain_announced, true);
            self.write_info(&newest, is_drain, client);
            self.announced = Some(newest);
        }
    }

    /// Tells the client to go to another node, unless it was told before.
    pub(crate) fn announce_leave(&mut self, client: &mut Client) {
        if client.takes_info() && !std::mem::replace(&mut self.is_drain_announced, true) {
            self.write_info(&self.clients.announcement(), true, client);
        }
    }

    /// Repeats the INFO now and then for a client under backpressure, whose PINGs the node does not
    /// read. Unlike a PING, it needs no answer through the blocked socket. Returns when to call again.
    pub(crate) fn show_life(&mut self, client: &mut Client, now: Instant) -> Option<Instant> {
        let announced = self.announced.as_ref()?;
        if self.sign_of_life_at.take_if(|due| *due <= now).is_some() {
            self.write_info(announced, false, client);
        }
        let next = now + SIGN_OF_LIFE_INTERVAL;
        Some(*self.sign_of_life_at.get_or_insert(next))
    }

    fn write_info(&self, announcement: &Announcement, is_drain: bool, client: &mut Client) {
        let mut info = self.info(announcement);
        info.max_payload = client.session.payload_bytes_max();
        info.connect_info = self.announced.is_none();
        info.ldm = is_drain;
        reply::info(&mut client.out, &info);
    }

    fn info<'a>(&'a self, announcement: &'a Announcement) -> Info<'a> {
        let config = self.config();
        let mut info = self
            .clients
            .info(self.local, self.peer.addr(), self.record.id);
        info.nonce = self.nonce.as_deref();
        info.tls = self.tls;
        if self.can_move {
            info.announce(announcement, &config.advertise);
        }
        info
    }

    /// Translates a delivery. Counts it if it was for one of the client's subscriptions.
    pub(crate) fn deliver(&self, client: &mut Client, delivery: &Delivery) {
        let out_bytes = client.out.len();
        client.deliver(delivery);
        if let Delivery::Message { message, .. } = delivery
            && client.out.len() > out_bytes
        {
            self.record.count_out(message.size_bytes());
        }
    }

    pub(crate) fn count_in(&mut self, op: &Op<'_>) {
        match op {
            Op::Publish(publication) => {
                let headers = publication.headers.map_or(0, <[u8]>::len);
                self.record.count_in(headers + publication.payload.len());
            }
            Op::Ping => self.sign_of_life_at = None,
            Op::Pong => {
                if let Some(pinged_at) = self.pinged_at.take() {
                    self.record.set_round_trip(pinged_at.elapsed());
                }
            }
            _ => {}
        }
    }

    pub(crate) fn count_repeats<'a>(&self, payloads: impl Iterator<Item = &'a [u8]>) {
        payloads.for_each(|payload| self.record.count_in(payload.len()));
    }

    /// Records the current state of the connection.
    pub(crate) fn update(&mut self, subscriptions: usize, out_bytes: usize, now: Instant) {
        self.record.update(subscriptions, out_bytes);
        let counts = self.record.counts();
        let last_activity = (counts.in_msgs + counts.out_msgs, subscriptions);
        let before = std::mem::replace(&mut self.last_activity, last_activity);
        if last_activity != before {
            self.record.touch(now);
        }
    }
}

impl Drop for ClientRegistration {
    fn drop(&mut self) {
        self.record.set_busy(false);
        self.clients.leave(&self.record, &self.close_reason);
    }
}

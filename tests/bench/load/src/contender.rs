use clap::ValueEnum;

/// A measured system: Tidings, a rival, or a floor. A floor is a transport without a broker's work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Contender {
    Tidings,
    NatsServer,
    NatsServerTls,
    Zenoh,
    ZenohTls,
    Pg,
    Relay,
    Quinn,
    Channels,
}

impl Contender {
    pub(crate) fn is_floor(self) -> bool {
        matches!(self, Self::Relay | Self::Quinn | Self::Channels)
    }

    /// Returns the name in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tidings => "tidings",
            Self::NatsServer => "nats-server",
            Self::NatsServerTls => "nats-server-tls",
            Self::Zenoh => "zenoh",
            Self::ZenohTls => "zenoh-tls",
            Self::Pg => "pg",
            Self::Relay => "relay",
            Self::Quinn => "quinn",
            Self::Channels => "channels",
        }
    }
}

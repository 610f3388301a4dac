use std::str::FromStr;

/// The prefix of requests to the node itself. Messages on such subjects are never broadcast.
pub(crate) const SERVICE_PREFIX: &str = "$TIDINGS.";
/// The refusal of an unknown subject with that prefix.
pub(crate) const NO_SERVICE: &str = "the node has no service of this name";

/// An operation of a client. Only its syntax has been checked.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    /// The options as JSON.
    Connect(&'a str),
    Ping,
    Pong,
    /// Operations that only servers send (`+OK`, `INFO`), and some clients forward.
    Ignored,
    Publish(Publication<'a>),
    Subscribe {
        subject: &'a str,
        queue: Option<&'a str>,
        sid: &'a str,
    },
    Unsubscribe {
        sid: &'a str,
        /// Ends the subscription after this many messages, or at once.
        max: Option<u64>,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Publication<'a> {
    pub(crate) subject: &'a str,
    pub(crate) reply: Option<&'a str>,
    /// The whole header block, with its version line and its end.
    pub(crate) headers: Option<&'a [u8]>,
    pub(crate) payload: &'a [u8],
}

impl<'a> Op<'a> {
    /// Parses the arguments of SUB: `subject [queue] sid`.
    pub(crate) fn subscribe(arguments: &'a str) -> Option<Self> {
        let mut fields = arguments.split_ascii_whitespace();
        let (subject, sid) = (fields.next()?, fields.next_back()?);
        let queue = fields.next();
        let subscribe = Self::Subscribe {
            subject,
            queue,
            sid,
        };
        fields.next().is_none().then_some(subscribe)
    }

    /// Parses the arguments of UNSUB: `sid [max]`.
    pub(crate) fn unsubscribe(arguments: &'a str) -> Option<Self> {
        let mut fields = arguments.split_ascii_whitespace();
        let sid = fields.next()?;
        // As in the NATS server, an invalid number ends the subscription at once.
        let max = fields.next().and_then(number::<u64>).filter(|max| *max > 0);
        let unsubscribe = Self::Unsubscribe { sid, max };
        fields.next().is_none().then_some(unsubscribe)
    }

    /// Whether the operation changes memberships or asks
    /// the node, which costs far more than a message.
    pub(crate) fn changes_membership(&self) -> bool {
        match self {
            Self::Subscribe { .. } | Self::Unsubscribe { .. } => true,
            Self::Publish(publication) => publication.subject.starts_with(SERVICE_PREFIX),
            Self::Connect(_) | Self::Ping | Self::Pong | Self::Ignored => false,
        }
    }
}

/// The most digits of a number, so that the sum of two never overflows.
pub(super) const DIGITS_MAX: usize = 9;

/// Parses a number without a sign.
pub(crate) fn number<N: FromStr>(field: &str) -> Option<N> {
    let is_number = field.len() <= DIGITS_MAX && field.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { field.parse().ok() } else { None }
}

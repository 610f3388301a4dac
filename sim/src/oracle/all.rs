use crate::oracle::{
    Oracle, accounting, assurance, barrier, changes, delivery, detection, gaps, gossip, kept,
    links, mailbox, members_only, monitor, needless_loss, order, progress, questions, streams,
};

/// Returns the oracles that observe a running simulation.
pub(crate) fn all() -> Vec<Box<dyn Oracle>> {
    vec![
        Box::<order::Order>::default(),
        Box::<members_only::MembersOnly>::default(),
        Box::<mailbox::Mailbox>::default(),
        Box::<detection::FalseDeath>::default(),
        Box::<accounting::Accounting>::default(),
        Box::<links::Links>::default(),
        Box::<delivery::Delivery>::default(),
        Box::<assurance::Assurance>::default(),
        Box::<barrier::Barrier>::default(),
        Box::<gaps::Gaps>::default(),
        Box::<needless_loss::NeedlessLoss>::default(),
        Box::<gossip::Gossip>::default(),
        Box::<monitor::Monitor>::default(),
        Box::<questions::Questions>::default(),
        Box::<changes::Changes>::default(),
        Box::<kept::Kept>::default(),
        Box::<streams::Streams>::default(),
        Box::<progress::Progress>::default(),
    ]
}

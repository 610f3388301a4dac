//! Names of earlier releases, which keep working.

pub use crate::{
    ClientListeners as ClientDoor, ClientListenersError as ClientDoorError,
    ListenerWatch as DoorWatch, MembershipQuota as Share, ShownVersion as Known,
    TopicFingerprint as Sight, WatchFilter as Watched,
};

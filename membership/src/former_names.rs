//! Names of earlier releases, which keep working.

pub use crate::{
    ClientListeners as ClientDoor, ClientListenersError as ClientDoorError,
    ListenerWatch as DoorWatch, MembershipQuota as Share, ShownVersion as Known,
    TopicFingerprint as Sight, WatchFilter as Watched,
};

#[doc(hidden)]
impl crate::Membership {
    pub fn watch_peers(&self) -> (std::sync::Arc<crate::View>, crate::Watch) {
        self.watch_only(Watched::Nodes)
    }

    pub fn peer_views(&self) -> tokio::sync::watch::Receiver<std::sync::Arc<crate::View>> {
        self.views()
    }

    pub fn written_on_schedule(&self) -> impl Future<Output = Option<u64>> + Send + use<> {
        self.written()
    }
}

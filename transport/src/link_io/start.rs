use std::sync::Arc;

use quinn::{RecvStream, SendStream};
use tracing::{info, warn};

use crate::link::Link;
use crate::link::links::{ConnectionGuard, Links};
use crate::link::tasks::Tasks;
use crate::link_io::LinkReader;
use crate::link_io::writer::{open_lane, write_control};
use crate::{CloseCode, LinkPath, release_0_6};

/// Starts the tasks of a link that is up. There are two for the control stream, one for each lane
/// and direction, one that accepts lanes, three for the change streams, and one that waits for the end of the link.
pub(crate) fn start_link_tasks(
    reader: LinkReader,
    guard: ConnectionGuard,
    (send, receive): (SendStream, RecvStream),
) {
    let (link, links) = (reader.link.clone(), reader.links.clone());
    let tasks = &links.tasks;
    let control_writer = write_control(link.clone(), links.clone(), send);
    spawn_writer(tasks, &link, control_writer);
    spawn_writer(tasks, &link, open_lanes(link.clone(), links.clone()));
    tasks.spawn(reader.clone().read_control(receive));
    tasks.spawn(reader.clone().follow_changes());
    tasks.spawn(reader.clone().accept_followers());
    tasks.spawn(accept_lanes(reader));
    tasks.spawn(supervise(link, guard, links.clone()));
}

fn spawn_writer(tasks: &Tasks, link: &Arc<Link>, task: impl Future<Output = ()> + Send + 'static) {
    let connection = link.connection.clone();
    let task = Box::pin(task);
    tasks.spawn_writer(async move {
        tokio::select! {
            () = task => {}
            _ = connection.closed() => {}
        }
    });
}

/// Opens all lanes in one task, so that their headers share a packet.
async fn open_lanes(link: Arc<Link>, links: Arc<Links>) {
    for lane in 0..links.config.lane_count() {
        if let Some(writer) = open_lane(link.clone(), links.clone(), lane).await {
            spawn_writer(&links.tasks, &link, writer);
        }
    }
}

async fn accept_lanes(reader: LinkReader) {
    while let Ok(stream) = reader.link.connection.accept_uni().await {
        reader.links.tasks.spawn(reader.clone().read_lane(stream));
    }
}

/// Holds the guard for as long as its connection lasts.
async fn supervise(link: Arc<Link>, guard: ConnectionGuard, links: Arc<Links>) {
    let (peer, incarnation, addr) = (&link.run.node, link.run.incarnation, link.run.addr);
    info!(%peer, %incarnation, %addr, path = %link.path, "link up");
    if links.config.udp && link.path == LinkPath::Tcp && link.connection.side().is_client() {
        warn!(
            %peer, addr = %link.remote,
            "UDP gets no answer, so the link runs over TCP, which is slower; `tidings doctor` tells more"
        );
    }
    let reason = link.connection.closed().await;
    info!(%peer, %incarnation, %addr, %reason, "link down");
    if CloseCode::from_error(&reason) == Some(CloseCode::Violation) {
        if let Some(bytes) = release_0_6::frame_limit_in(&reason) {
            links.record_frame_limit(&link.peer, bytes);
        }
        // If the peer has refused a frame, sending it again would close every further link.
        link.peer.give_up_unconfirmed();
    }
    drop(guard);
}

//! The choice of a link's congestion controller, which decides how many bytes may be in the network.

mod adaptive;
mod adjusted;
mod spare_packet;

use std::sync::Arc;

use quinn::congestion::{BbrConfig, ControllerFactory, CubicConfig, NewRenoConfig};
use serde::{Deserialize, Serialize};

use adaptive::AdaptiveFactory;
use adjusted::AdjustedFactory;

/// How a link finds the speed of its path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CongestionControl {
    /// Slows down when packets queue up or many are lost, but not for occasional loss.
    #[default]
    Adaptive,
    /// Cubic, as in most TCP connections. It slows down for every lost packet.
    Cubic,
    /// quinn's experimental BBR. It ignores most loss.
    Bbr,
    /// NewReno. It slows down for every lost packet, and recovers more slowly than Cubic.
    NewReno,
}

impl CongestionControl {
    /// Returns the factory of controllers that begin with this window. If they start singly, they send
    /// single packets until the first one is acknowledged.
    pub(crate) fn factory(
        self,
        window: u64,
        starts_singly: bool,
    ) -> Arc<dyn ControllerFactory + Send + Sync> {
        let inner: Arc<dyn ControllerFactory + Send + Sync> = match self {
            Self::Adaptive => Arc::new(AdaptiveFactory {
                initial_window: window,
            }),
            Self::Cubic => Arc::new(CubicConfig::default().initial_window(window).clone()),
            Self::Bbr => Arc::new(BbrConfig::default().initial_window(window).clone()),
            Self::NewReno => Arc::new(NewRenoConfig::default().initial_window(window).clone()),
        };
        let adds_spare = self != Self::Adaptive;
        match adds_spare || starts_singly {
            true => Arc::new(AdjustedFactory {
                inner,
                adds_spare,
                starts_singly,
            }),
            false => inner,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::CongestionControl::{Adaptive, Bbr, Cubic, NewReno};

    #[tokio::test(start_paused = true)]
    async fn every_controller_lets_acknowledgements_past_a_full_window() {
        for control in [Adaptive, Cubic, Bbr, NewReno] {
            let now = Instant::now().into_std();
            let mut controller = control.factory(12_000, false).build(now, 1_200);
            let window = controller.window();
            controller.on_sent(now, window, 0);
            assert_eq!(controller.window(), window, "{control:?}");
            advance(Duration::from_secs(1)).await;
            assert!(controller.window() > window + 1_200, "{control:?}");
        }
    }
}

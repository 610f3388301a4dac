//! The choice of a link's congestion controller, which decides how many bytes may be in the network.

mod adaptive;
mod spare_packet;

use std::sync::Arc;

use quinn::congestion::{BbrConfig, ControllerFactory, CubicConfig, NewRenoConfig};
use serde::{Deserialize, Serialize};

use adaptive::AdaptiveFactory;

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
    /// Returns the factory of controllers that begin with this window.
    pub(crate) fn factory(self, initial_window: u64) -> Arc<dyn ControllerFactory + Send + Sync> {
        match self {
            Self::Adaptive => Arc::new(AdaptiveFactory { initial_window }),
            Self::Cubic => Arc::new(
                CubicConfig::default()
                    .initial_window(initial_window)
                    .clone(),
            ),
            Self::Bbr => Arc::new(BbrConfig::default().initial_window(initial_window).clone()),
            Self::NewReno => Arc::new(
                NewRenoConfig::default()
                    .initial_window(initial_window)
                    .clone(),
            ),
        }
    }
}

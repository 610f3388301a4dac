#![doc = include_str!("../README.md")]

mod change;
mod change_receiver;
mod hub;
mod notifier;
mod recent_changes;
#[cfg(feature = "rmcp")]
mod sdk_clients;
#[cfg(feature = "rmcp")]
mod server_handler;
mod server_name;

pub use change::{Change, MalformedChange, URI_BYTES_MAX, Uri, UriError};
pub use hub::NotifierStats;
pub use notifier::{
    ListenError, Listener, Notifier, NotifierOptions, NotifyError, Promise, StartError,
};
#[cfg(feature = "rmcp")]
pub use server_handler::with_progress;
pub use server_name::{SERVER_NAME_BYTES_MAX, ServerName, ServerNameError};

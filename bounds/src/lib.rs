//! Values of settings: numbers and durations whose bounds are part of their type, and [addresses](address).
//! A [`TokenBucket`] bounds a rate, and [accounts] share the resources of a node among its clients.
//!
//! Building a value, in code or from a file, fails if it is out of bounds. Code that receives a
//! value does not have to check it again.
//!
//! ```
//! use tidings_bounds::{Count, Time};
//!
//! struct Settings {
//!     /// How many, 1 to 16.
//!     lanes: Count<1, 16>,
//!     /// How often, 10 ms to 10 s.
//!     interval: Time<10, 10_000>,
//! }
//!
//! let mut settings = Settings { lanes: Count::of::<4>(), interval: Time::of_ms::<250>() };
//! settings.lanes = 8_usize.try_into()?;
//! assert_eq!(settings.lanes.get(), 8);
//! assert_eq!("11s".parse(), Err::<Time<10, 10_000>, _>(tidings_bounds::TimeError::OutOfBounds {
//!     value: std::time::Duration::from_secs(11),
//!     min: std::time::Duration::from_millis(10),
//!     max: std::time::Duration::from_secs(10),
//! }));
//! # Ok::<(), tidings_bounds::CountError>(())
//! ```

pub mod accounts;
pub mod address;
mod count;
#[cfg(feature = "schemars")]
mod json_schema;
mod recent;
mod time;
mod token_bucket;

pub use count::{Count, CountError};
pub use recent::RecentCases;
pub use time::{Time, TimeError, format_duration, format_timestamp, parse_duration};
pub use token_bucket::TokenBucket;

/// Runs the program in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

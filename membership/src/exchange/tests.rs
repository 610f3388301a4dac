//! Tests of exchanges, and of the guard that checks their messages.

mod catching_up;
mod delegation;
mod departures;
mod forgery;
mod forwarding;
mod honest;
mod indirect_probes;
mod malformed;
mod pages;
mod random;

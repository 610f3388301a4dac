//! Tests of the guard together with real chitchat, as the gossip socket connects them.

mod delegation;
mod forgery;
mod honest;
mod malformed;
mod random;

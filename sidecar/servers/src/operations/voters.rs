//! The operations that show the cluster's voters, and give up those that are lost.

use schemars::JsonSchema;
use serde::Deserialize;
use tidings::claims::Voters;
use tracing::warn;

use super::context::{Context, OperationError};
use super::definition::{Definition, Request};
use crate::interface::route::Route;

pub(super) fn definitions() -> Vec<Definition> {
    let list = Route::new("GET /v1/voters", "cluster", "listVoters", "List the voters");
    let give_up = Route::new(
        "POST /v1/voters/give-up-missing",
        "cluster",
        "giveUpMissingVoters",
        "Give up the missing voters",
    );
    vec![
        Definition::of::<ListVoters>().route(list),
        Definition::of::<GiveUpMissingVoters>().route(give_up),
    ]
}

/// Lists the nodes whose majority claims and serial jobs need.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListVoters {}

impl Request for ListVoters {
    type Output = Voters;
    type Answer = Voters;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        context.readable_scope(None)?;
        Ok(context.node.voters())
    }
}

/// Makes the nodes that this node reaches the only voters, unless they have a majority already. If the missing voters
/// are still running, each side may have a holder of a claim until the sides meet.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GiveUpMissingVoters {}

impl Request for GiveUpMissingVoters {
    type Output = Voters;
    type Answer = Voters;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        if !context.node.voters().has_majority {
            warn!("an operator gives up the missing voters");
        }
        Ok(context.node.give_up_missing_voters().await)
    }
}

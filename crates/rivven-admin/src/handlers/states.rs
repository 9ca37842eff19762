//! Operator endpoints for the replicated states of `rivven-state`. One endpoint skips a command, and the other deletes
//! a state. `/v1/health` lists the states.

use super::{Call, operation::operation};
use crate::{api::ChangedStateBody, error::ApiError};

operation! {
    /// Make all replicas of a state leave out the command at which they have stopped.
    SkipCommand {
        /// Name of the state.
        name: String,
        /// Index of the command.
        skip: u64,
        /// Skip the command even if it may have been acknowledged.
        lose_acknowledged: bool,
    }
    POST "/v1/states/{name}" -> ChangedStateBody;
    tag: States, needs: Administer, cost: CORE_WRITE, audit: "state.skip";
    answer: skip
}

async fn skip(request: SkipCommand, call: Call) -> Result<ChangedStateBody, ApiError> {
    let name = request.name;
    if request.lose_acknowledged {
        call.cluster
            .skip_acknowledged_command(&name, request.skip)
            .await?;
    } else {
        call.cluster.skip_command(&name, request.skip).await?;
    }
    Ok(ChangedStateBody { name })
}

operation! {
    /// Forget a state that no node runs any more.
    DeleteState {
        /// Name of the state.
        name: String,
    }
    DELETE "/v1/states/{name}" -> ChangedStateBody;
    tag: States, needs: Administer, cost: CORE_WRITE, audit: "state.delete";
    answer: delete
}

async fn delete(request: DeleteState, call: Call) -> Result<ChangedStateBody, ApiError> {
    let name = request.name;
    call.cluster.delete_state(&name).await?;
    Ok(ChangedStateBody { name })
}

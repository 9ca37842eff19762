//! Operator endpoints for the replicated states of `rivven-state`. One endpoint skips a command, and the other deletes
//! a state. `/v1/health` lists the states.

use super::{Params, Prepared, answer};
use crate::api::ChangedStateBody;

pub(crate) fn skip(params: &mut Params<'_>) -> Prepared<ChangedStateBody> {
    let name = params.name()?;
    let index = params.query.require_number("skip")?;
    let may_lose = params.query.take_flag("lose_acknowledged")?;
    answer(async move |api| {
        if may_lose {
            api.cluster.skip_acknowledged_command(&name, index).await?;
        } else {
            api.cluster.skip_command(&name, index).await?;
        }
        Ok(ChangedStateBody { name })
    })
}

pub(crate) fn delete(params: &mut Params<'_>) -> Prepared<ChangedStateBody> {
    let name = params.name()?;
    answer(async move |api| {
        api.cluster.delete_state(&name).await?;
        Ok(ChangedStateBody { name })
    })
}

//! [`Cluster::serve`], [`Cluster::share`], and the handles through which a node calls and uses keys.

use std::sync::Arc;

use rivven_cluster_client::{
    BoxError, Call, Context, Requester,
    calls::{self, CallSpec},
};

use crate::{Cluster, StartError};

rivven_cluster_client::handles!(Cluster);

impl Cluster {
    /// Makes this node answer the calls `C` that are sent to [`any_node`](Self::any_node), or to this [`node`](Self::node).
    ///
    /// Calls run concurrently, each with a clone of `handler`. So a change of a captured value is lost after the call: put
    /// shared or large values into an `Arc`. A handler runs to its end, also if its caller has gone. An error or a panic fails
    /// only that call.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: the name of `C` is not valid, or has a handler already.
    pub fn serve<C, F, Fut>(&self, handler: F) -> Result<(), StartError>
    where
        C: Call,
        F: FnOnce(C, Context) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<C::Answer, BoxError>> + Send + 'static,
    {
        let handler = calls::erase(move |(), request: C, cx| handler(request, cx));
        let served = calls::serve(
            &self.0.router,
            Requester::from(self),
            CallSpec::of::<C>(),
            handler,
        );
        served.map_err(|message| StartError::InvalidService { message })
    }

    /// Gives `value` to all handlers and jobs of this node, which get it by its type with [`Context::shared`]. It replaces an
    /// earlier value of that type, and is dropped when the node stops.
    pub fn share<T: Send + Sync + 'static>(&self, value: T) {
        Requester::from(self).share(Arc::new(value));
    }
}

//! [`Cluster::serve_entities`].

use rivven_cluster_client::{Entity, Requester};
use rivven_cluster_entities::Entities;

use crate::{Cluster, StartError};

impl Cluster {
    /// Makes this node an owner of entities of the type `E`, with the calls of `entities`, such as
    /// `Entities::<Room>::new().on::<Say>()`.
    ///
    /// The nodes that serve a type share its entities, as a set of [shards](Self::shards) with the name of the type.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: a name or the number of shards is not valid, two calls have the same name, or this node
    /// serves a set of that name already.
    pub fn serve_entities<E: Entity>(&self, entities: Entities<E>) -> Result<(), StartError> {
        self.0
            .entities
            .serve(&self.0.shards, Requester::from(self), entities)
    }
}

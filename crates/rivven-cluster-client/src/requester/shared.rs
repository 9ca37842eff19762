//! The values that a program gives to all handlers and jobs of a node.

use std::{
    any::{Any, TypeId, type_name},
    sync::Arc,
};

use rivven_types::{Explanation, codes, internal::lock};

use super::{Requester, Side, node::SharedValues};
use crate::error::program::Error;

impl Requester {
    /// Value of type `T` that the program has given to `share` of this node.
    ///
    /// # Errors
    /// `not-shared`: the node has no value of exactly this type, or has stopped. A client has none.
    pub fn shared<T: Send + Sync + 'static>(&self) -> Result<Arc<T>, Error> {
        let value = self.shared_value(TypeId::of::<T>());
        let value = value.and_then(|value| value.downcast().ok());
        value.ok_or_else(|| not_shared(type_name::<T>()))
    }

    /// Sets the shared value of the type of `value`. Has no effect in a client, or once the node has stopped.
    #[doc(hidden)]
    pub fn share(&self, value: Arc<dyn Any + Send + Sync>) {
        let Some(values) = self.shared_values().filter(|_| self.is_running()) else {
            return;
        };
        let replaced = lock(&values.0).insert((*value).type_id(), value);
        // The lock is free by now, so the destructor of the program may use the node.
        drop(replaced);
    }

    /// Drops the shared values, which may hold the node.
    #[doc(hidden)]
    pub fn drop_shared(&self) {
        let values = self
            .shared_values()
            .map(|values| std::mem::take(&mut *lock(&values.0)));
        drop(values);
    }

    fn shared_value(&self, id: TypeId) -> Option<Arc<dyn Any + Send + Sync>> {
        lock(&self.shared_values()?.0).get(&id).cloned()
    }

    fn shared_values(&self) -> Option<&SharedValues> {
        match &*self.side {
            Side::Node(node) => Some(&node.shared),
            Side::Client(_) => None,
        }
    }
}

fn not_shared(type_name: &str) -> Error {
    Explanation::new(
        codes::NOT_SHARED,
        format_args!("no value of type `{type_name}` is shared"),
    )
    .with_remedy("give one to `share` on each node")
    .into()
}

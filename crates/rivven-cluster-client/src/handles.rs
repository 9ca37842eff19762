//! The methods that give the handles of a program, for each type from which a [`Requester`] can be made.

use crate::{Client, Context, Requester};

/// Gives the type `$origin` the methods `key`, `mirror`, `entity`, `any_node`, `node` and `owner`. It also gets `shared`,
/// unless `without_shared` precedes it.
#[doc(hidden)]
#[macro_export]
macro_rules! handles {
    (without_shared $origin:ty) => {
        impl $origin {
            /// Key `name`, whose value is a `T` in JSON.
            pub fn key<T: ?Sized>(&self, name: impl Into<String>) -> $crate::Key<T> {
                $crate::Key::new($crate::Requester::from(self).kv(), name)
            }

            /// Reads the keys that begin with `prefix`, and keeps them current in memory.
            ///
            /// # Errors
            /// The keys could not be read.
            pub async fn mirror<T: $crate::calls::DeserializeOwned + Send + Sync + 'static>(
                &self,
                prefix: impl Into<String>,
            ) -> $crate::Result<$crate::Mirror<T>, $crate::Error> {
                $crate::Mirror::new($crate::Requester::from(self).kv(), prefix).await
            }

            /// Entity of type `E` with this `id`.
            pub fn entity<E: $crate::Entity>(&self, id: impl Into<String>) -> $crate::EntityRef<E> {
                $crate::EntityRef::new($crate::Requester::from(self), id)
            }

            /// Any node that serves a call. A node prefers itself.
            pub fn any_node(&self) -> $crate::Target {
                $crate::Target::any_node($crate::Requester::from(self))
            }

            /// The node `id`, as the target of calls.
            pub fn node(&self, id: $crate::NodeId) -> $crate::Target {
                $crate::Target::node($crate::Requester::from(self), id)
            }

            /// The node that owns `key` in the shards `set`, as the target of calls. Calls follow a shard that moves.
            pub fn owner(&self, set: impl Into<String>, key: impl Into<String>) -> $crate::Target {
                $crate::Target::owner($crate::Requester::from(self), set.into(), key.into())
            }
        }
    };
    ($origin:ty) => {
        $crate::handles!(without_shared $origin);

        impl $origin {
            /// Value of type `T` that the program has given to `share` of this node.
            ///
            /// # Errors
            /// `not-shared`: the node has no value of exactly this type, or has stopped.
            pub fn shared<T: Send + Sync + 'static>(&self) -> $crate::Result<::std::sync::Arc<T>, $crate::Error> {
                $crate::Requester::from(self).shared()
            }
        }
    };
}

handles!(without_shared Requester);
handles!(without_shared Client);
handles!(Context);

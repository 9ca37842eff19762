//! What a program relies on, on simulated clusters: typed calls, entities, typed keys, locks, shards and singletons.

mod app;
mod calls;
mod entities;
mod expiry;
mod keys;
mod limits;
mod locks;
mod shards;
mod singletons;

rivven_sim::seeded_entropy!();

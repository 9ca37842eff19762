//! All that differs between the versions of openraft.

#[cfg(openraft_alpha)]
pub(crate) use alpha::DefaultMembership;
#[cfg(not(openraft_alpha))]
pub(crate) use stable::DefaultMembership;

#[cfg(openraft_alpha)]
mod alpha {
    /// Type configuration with openraft's own membership, which is the only one in this version.
    pub trait DefaultMembership {}

    impl<C> DefaultMembership for C {}
}

#[cfg(not(openraft_alpha))]
mod stable {
    use openraft::{BasicNode, Membership, RaftTypeConfig};

    /// Type configuration with openraft's own membership.
    pub trait DefaultMembership: RaftTypeConfig<Membership = Membership<u64, BasicNode>> {}

    impl<C: RaftTypeConfig<Membership = Membership<u64, BasicNode>>> DefaultMembership for C {}
}

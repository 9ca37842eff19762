//! Answer of `GET /v1/health`: the same types as those of [`Cluster::health`](rivven_cluster::Cluster::health), whose
//! fields have defaults, so that clients and servers of different releases understand each other.

/// Answer of `GET /v1/health`: health of the whole cluster, according to all members that answered the asked node.
pub type HealthBody = rivven_cluster::ClusterHealth;

/// Answer of `GET /v1/doctor`: measurements of all members, and what is wrong with them.
pub type DiagnosisBody = rivven_cluster::monitoring::Diagnosis;

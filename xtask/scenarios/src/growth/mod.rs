//! Figures that must not grow with the history of a cluster, and the verdict on them. The census and the soak share them.

pub(crate) mod figure;
pub(crate) mod measure;
pub(crate) mod verdict;

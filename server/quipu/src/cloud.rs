//! The clients of object stores that this program has.

#[cfg(feature = "cloud")]
pub(crate) use quipu_cloud::open;
#[cfg(not(feature = "cloud"))]
pub(crate) use quipu_objects::no_cloud as open;

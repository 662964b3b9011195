//! The part of the `quipu` program that the benchmarks of developers use, too.
#![forbid(unsafe_code)]

pub mod local_cluster;
pub mod this_build;

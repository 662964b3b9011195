//! Tests of the journal, over disks and stores that lose, tear and damage data.
#![expect(clippy::cast_possible_truncation, reason = "positions and sizes are small here")]

mod behaviour;
mod crash;
mod damage;
mod gc;
mod golden;
mod indexing;
mod interleaved;
mod later_release;
mod model;
mod plugged;
mod preparation;
mod reads;
mod repair;
mod rig;
mod sorting;
mod space;
mod sweeps;
mod yielding;

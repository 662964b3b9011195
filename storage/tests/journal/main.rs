//! The journal as its users see it: over its whole life, under faults, and at full speed.

mod crashes;
mod engines;
mod faults;
mod full_speed;

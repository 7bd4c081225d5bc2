//! Feature levels: what every controller and agent must understand before anybody says it.
//!
//! A controller knows the levels [`OLDEST`] to [`LATEST`]. The level of the cloud stands in its state and rises only by
//! a log entry ([`crate::CloudCommand::RaiseLevel`]), after every controller and every agent has said that it knows the new one.
//! An agent says so in its hello, and gets no session below the cloud's level. A command of a higher level than the cloud's is never proposed, so that no member finds an entry in its log that it
//! cannot read; a controller that does not know the cloud's level does not start.
//!
//! | level | since | what it adds |
//! | --- | --- | --- |
//! | 1 | 0.1.0 | the beginning |
//!
//! A new optional field at the end of a row, command or message needs no level to be read (see [`crate::format`]). It needs one
//! to be *set*, where a version that does not know it would do something else.

/// The lowest feature level that this version can work at, which is the level of the previous version.
pub const OLDEST: u32 = 1;
/// The highest level that this version knows.
pub const LATEST: u32 = 1;

//! Logs what really happened to simulated guests, on one clock. A checker compares this log with what was reported.
//!
//! Only test harnesses enable the log (`--simulated-effects`). Hosts on one machine may share the file, because each line is a
//! single append. A guest holds the addresses in its start line until it stops. Lines are in the order of writing, but the
//! effects are ordered by their timestamps.

use serde::Serialize;
use serde_json::json;

use super::{
    now_nanos,
    record::{Power, SimGuest, Why},
};
use crate::effect_log::EffectLog;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    Start,
    Stop,
    Suspend,
    Resume,
    Remove,
    /// The guest was stopped because it may not run.
    Pause,
    /// The guest may run again.
    Continue,
    /// The guest was paused by an I/O error on a volume.
    Stall,
}

#[derive(Serialize)]
struct Line<'a> {
    /// CLOCK_MONOTONIC, when the effect took place.
    time_ns: u64,
    host: &'a str,
    vm: String,
    epoch: u64,
    effect: Effect,
    /// Reason for a stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<Why>,
    macs: Vec<String>,
}

impl EffectLog {
    /// Logs an effect that takes place now.
    pub fn append(&self, guest: &SimGuest, effect: Effect) {
        self.append_at(now_nanos(), guest, effect);
    }

    pub fn append_at(&self, time_ns: u64, guest: &SimGuest, effect: Effect) {
        let why = match guest.power {
            Power::Off(why) if effect == Effect::Stop => Some(why),
            _ => None,
        };
        let macs = guest.macs.iter().map(ToString::to_string).collect();
        let (vm, epoch) = (guest.vm.to_string(), guest.epoch);
        self.write(Line { time_ns, host: &self.host, vm, epoch, effect, why, macs });
    }

    /// Logs that a guest was told that this write is on its volume.
    pub fn wrote(&self, guest: &SimGuest, volume: model::VolumeId, number: u64) {
        self.write(json!({
            "time_ns": now_nanos(), "host": self.host, "vm": guest.vm.to_string(), "epoch": guest.epoch,
            "effect": "write", "volume": volume.to_string(), "number": number,
        }));
    }
}

//! Tenants, their users, keys and bills.

pub(super) mod access_key;
pub(super) mod invoice;
pub(super) mod key_pair;
pub(super) mod label;
pub(super) mod meter;
pub(super) mod outage;
pub(super) mod parameter;
pub(super) mod ssh_key;
pub(super) mod user;

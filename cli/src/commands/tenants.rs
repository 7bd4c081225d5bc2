//! Tenants, their users, keys and bills.

pub mod access_key;
pub mod audit;
pub mod bill;
pub mod invoice;
pub mod key_pair;
pub mod label;
pub mod login;
pub mod parameter;
pub mod price;
pub mod ssh_key;
pub mod tenant;
pub mod token;
pub mod user;

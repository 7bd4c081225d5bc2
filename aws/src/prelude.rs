//! What every file of handlers uses.

pub(crate) use api::proto;
pub(crate) use serde_json::{Value, json};

pub(crate) use crate::{
    Error,
    action::Action,
    call::Call,
    error::{Answer, Recode, Result},
    ids::*,
    params::Params,
};

//! The one action of STS, by which clients learn their account.

use crate::prelude::*;

pub(crate) const ACTIONS: &[Action] = actions! {
    GetCallerIdentity => identity, "The account is the tenant's number.";
};

async fn identity(cx: &Call) -> Answer {
    let (account, user) = (cx.account(), &cx.key.user);
    Ok(json!({ "Account": account, "UserId": user, "Arn": format!("arn:aws:iam::{account}:user/{user}") }))
}

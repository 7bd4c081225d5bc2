//! What a service and an action are. `services` lists them.

use std::sync::LazyLock;

use futures::future::BoxFuture;

use crate::{
    call::Call,
    error::Answer,
    shape::{Model, Protocol},
};

pub(crate) struct Action {
    pub name: &'static str,
    pub handler: for<'a> fn(&'a Call) -> BoxFuture<'a, Answer>,
    /// What differs from AWS, for the manual.
    #[cfg(test)]
    pub differences: &'static str,
}

/// Lists actions as `Name => handler, "what differs";`. `scripts/cut-aws-models` reads these lists.
macro_rules! actions {
    ($($name:ident => $handler:path, $differences:expr;)*) => {
        &[$($crate::action::Action {
            name: stringify!($name),
            handler: |cx| Box::pin($handler(cx)),
            #[cfg(test)]
            differences: $differences,
        },)*]
    };
}

pub(crate) struct Service {
    /// The name in a signature's scope.
    pub name: &'static str,
    pub protocol: Protocol,
    pub version: &'static str,
    pub namespace: &'static str,
    pub actions: &'static [&'static [Action]],
    pub model: LazyLock<Model>,
}

impl Service {
    pub fn actions(&self) -> impl Iterator<Item = &'static Action> + use<> {
        let lists = self.actions;
        lists.iter().copied().flatten()
    }
}

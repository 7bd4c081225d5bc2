//! The services, and the actions that each has.

use std::sync::LazyLock;

use futures::future::BoxFuture;

use crate::{call::Call, error::Answer, shape::Model};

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

/// How requests and answers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Ec2,
    Query,
    Json,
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

pub(crate) static SERVICES: [Service; 5] = [
    Service {
        name: "ec2",
        protocol: Protocol::Ec2,
        version: "2016-11-15",
        namespace: "http://ec2.amazonaws.com/doc/2016-11-15/",
        actions: crate::ec2::ACTIONS,
        model: LazyLock::new(|| Model::of(include_str!("../models/ec2.json"))),
    },
    Service {
        name: "elasticloadbalancing",
        protocol: Protocol::Query,
        version: "2015-12-01",
        namespace: "http://elasticloadbalancing.amazonaws.com/doc/2015-12-01/",
        actions: &[crate::elb::ACTIONS],
        model: LazyLock::new(|| Model::of(include_str!("../models/elb.json"))),
    },
    Service {
        name: "autoscaling",
        protocol: Protocol::Query,
        version: "2011-01-01",
        namespace: "http://autoscaling.amazonaws.com/doc/2011-01-01/",
        actions: &[crate::autoscaling::ACTIONS],
        model: LazyLock::new(|| Model::of(include_str!("../models/autoscaling.json"))),
    },
    Service {
        name: "sts",
        protocol: Protocol::Query,
        version: "2011-06-15",
        namespace: "https://sts.amazonaws.com/doc/2011-06-15/",
        actions: &[crate::sts::ACTIONS],
        model: LazyLock::new(|| Model::of(include_str!("../models/sts.json"))),
    },
    Service {
        name: "ssm",
        protocol: Protocol::Json,
        version: "2014-11-06",
        namespace: "",
        actions: &[crate::ssm::ACTIONS],
        model: LazyLock::new(|| Model::of(include_str!("../models/ssm.json"))),
    },
];

impl Service {
    pub fn named(name: &str) -> Option<&'static Self> {
        SERVICES.iter().find(|service| service.name == name)
    }

    pub fn actions(&self) -> impl Iterator<Item = &'static Action> + use<> {
        let lists = self.actions;
        lists.iter().copied().flatten()
    }
}

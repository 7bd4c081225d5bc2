//! Lists the services, each with its handlers.

use std::sync::LazyLock;

use crate::{
    action::Service,
    shape::{Model, Protocol},
};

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

pub(crate) fn named(name: &str) -> Option<&'static Service> {
    SERVICES.iter().find(|service| service.name == name)
}

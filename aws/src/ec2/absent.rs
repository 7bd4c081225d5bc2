//! Lists of what Trefoil never has. They are empty, so that an inventory or a clean-up script goes on.

use crate::prelude::*;

pub(crate) const ACTIONS: &[Action] = actions! {
    DescribeVpcEndpoints => describe, "Always empty.";
    DescribeVpnGateways => describe, "Always empty.";
    DescribeVpcPeeringConnections => describe, "Always empty.";
    DescribeEgressOnlyInternetGateways => describe, "Always empty.";
    DescribeDhcpOptions => describe, "Always empty.";
    DescribeFlowLogs => describe, "Always empty.";
    DescribeManagedPrefixLists => describe, "Always empty.";
    DescribeSpotInstanceRequests => describe, "Always empty.";
    DescribeReservedInstances => describe, "Always empty.";
    DescribeIamInstanceProfileAssociations => describe, "Always empty.";
};

/// The parameters that name ids, each with the code for one that is not found.
const IDS: [(&str, &str); 10] = [
    ("VpcEndpointIds", "InvalidVpcEndpointId.NotFound"),
    ("VpnGatewayIds", "InvalidVpnGatewayID.NotFound"),
    ("VpcPeeringConnectionIds", "InvalidVpcPeeringConnectionID.NotFound"),
    ("EgressOnlyInternetGatewayIds", "InvalidGatewayID.NotFound"),
    ("DhcpOptionsIds", "InvalidDhcpOptionID.NotFound"),
    ("FlowLogIds", "InvalidFlowLogId.NotFound"),
    ("PrefixListIds", "InvalidPrefixListID.NotFound"),
    ("SpotInstanceRequestIds", "InvalidSpotInstanceRequestID.NotFound"),
    ("ReservedInstancesIds", "InvalidReservedInstancesId.NotFound"),
    ("AssociationIds", "InvalidAssociationID.NotFound"),
];

pub(crate) async fn describe(cx: &Call) -> Answer {
    let output = cx.model.actions.get(cx.action).and_then(|action| cx.model.shape(action.output.as_deref()?));
    let rows = output.and_then(|shape| shape.members.iter().find(|(_, it)| cx.model.element(&it.shape) != it.shape));
    let (member, rows) = rows.ok_or_else(|| Error::internal("the model has no list".to_owned()))?;
    let documented = cx.model.actions.get(cx.action).into_iter().flat_map(|action| &action.filters);
    let aliases: Vec<_> = documented.map(|name| (name.as_str(), NOTHING)).collect();
    let list = cx.listing(cx.model.element(&rows.shape), "", &aliases)?;
    IDS.into_iter().try_fold(list, |list, (ids, missing)| list.among(ids, "id", missing))?.page(member, Vec::new())
}

//! A NIC's chosen MAC and addresses, their change, and provider networks with other devices and other tenants.

use model::command::{AddressTaken, DevicesReport, Unchanged};

use super::{
    bridges::{ip, office},
    *,
};

const LAN: NetworkId = NetworkId(1);
const OFFICE: NetworkId = NetworkId(2);
const GUEST: TenantId = TenantId(2);
const OF_VMWARE: Mac = Mac([0, 0x50, 0x56, 1, 2, 3]);

impl Cloud {
    /// Adds the provider network `office` with the pool .100 to .110, and a second tenant that may use the image.
    fn with_office() -> Self {
        let mut cloud = Self::new();
        cloud.attach_with(NODE, &["vmbr0"]);
        cloud.done(office("office", "vmbr0", 254, (100, 110)));
        let quota = cloud.state.tenants().get(&TenantId(1)).unwrap().quota;
        cloud.done(Command::Tenant(TenantCommand::Create { name: "guest".into(), quota }));
        let (image, add, remove) = (ImageId(1), vec![GUEST], Vec::new());
        cloud.done(Command::Image(ImageCommand::Share { image, add, remove, all: None }));
        cloud
    }

    fn creation(&self, tenant: TenantId, nic: NewNic) -> Command {
        let spec = MachineSpec { image: ImageId(1), flavor: "tiny".into(), nics: vec![nic], ..MachineSpec::default() };
        Command::Vm(spec.creation(tenant, format!("m{}", self.index), None))
    }

    fn vm_with(&mut self, nic: NewNic) -> Result<VmId, String> {
        let made = self.apply(self.creation(TenantId(1), nic));
        self.new_vm(made)
    }

    fn members_vm_with(&mut self, tenant: TenantId, nic: NewNic) -> Result<VmId, String> {
        let (actor, command) =
            (Actor::User { name: "ann".into(), role: Role::Member(tenant) }, self.creation(tenant, nic));
        self.index += 1;
        let entry =
            Entry { at: Timestamp(self.index * 1000), request: None, actor, command, basis: Default::default() };
        let made = self.state.apply(self.index, &entry);
        self.new_vm(made)
    }

    fn new_vm(&self, applied: Applied) -> Result<VmId, String> {
        invariant::check(&self.state).unwrap();
        match applied.map_err(|refusal| refusal.to_string())? {
            Reply::Vm(vm) => Ok(vm),
            other => panic!("{other}"),
        }
    }

    fn first_nic(&self, vm: VmId) -> Nic {
        self.state.vms().get(&vm).unwrap().nics[0]
    }

    fn host_says(&mut self, report: Report) {
        let incarnation = self.state.nodes().get(&NODE).unwrap().incarnation;
        self.done(Command::Host(HostCommand::Report { node: NODE, incarnation, reports: vec![report] }));
        invariant::check(&self.state).unwrap();
    }
}

fn with_mac(network: NetworkId, mac: Mac) -> NewNic {
    NewNic { mac: Some(mac), ..network.into() }
}

fn with_ip(last: u8) -> NewNic {
    NewNic { ip: Some(ip(last)), ..OFFICE.into() }
}

fn share(add: &[TenantId], remove: &[TenantId]) -> Command {
    Command::Network(NetworkCommand::Share { network: OFFICE, add: add.into(), remove: remove.into(), all: None })
}

#[test]
fn a_mac_is_read_as_people_write_it() {
    for text in ["00:50:56:01:02:03", "00-50-56-01-02-03", "0050.5601.0203", " 005056010203\n"] {
        assert_eq!(text.parse(), Ok(OF_VMWARE), "{text}");
    }
    for text in ["", "00:50:56:01:02", "+0:50:56:01:02:03", "00:50:56:01:02:03:04"] {
        assert_eq!(text.parse::<Mac>(), Err(()), "{text}");
    }
}

#[test]
fn a_chosen_mac_is_one_that_no_other_nic_has() {
    let mut cloud = Cloud::with_office();
    let vm = cloud.vm_with(with_mac(OFFICE, OF_VMWARE)).unwrap();
    assert_eq!(cloud.first_nic(vm).mac, OF_VMWARE);
    for mac in [OF_VMWARE, cloud.first_nic(VM).mac, Mac([1, 0, 0x5e, 0, 0, 1]), Mac([0xff; 6]), Mac([0; 6])] {
        assert!(cloud.vm_with(with_mac(LAN, mac)).unwrap_err().contains("mac"), "{mac}");
    }
}

#[test]
fn on_a_provider_network_only_an_operator_chooses_a_mac_or_leaves_the_pool() {
    let mut cloud = Cloud::with_office();
    assert!(cloud.members_vm_with(TenantId(1), with_mac(OFFICE, OF_VMWARE)).unwrap_err().contains("only an operator"));
    assert!(cloud.members_vm_with(TenantId(1), with_ip(50)).is_err());
    cloud.members_vm_with(TenantId(1), with_ip(105)).unwrap();
    let vm = cloud.members_vm_with(TenantId(1), with_mac(LAN, OF_VMWARE)).unwrap();
    assert_eq!(cloud.first_nic(vm).mac, OF_VMWARE);
    cloud.vm_with(with_ip(50)).unwrap();
    // A VM, a host, the router, the hosts' DHCP address, and the ends of the range.
    for last in [50, 1, 254, 100, 0, 255] {
        assert!(cloud.vm_with(with_ip(last)).is_err(), "{last}");
    }
    let next = cloud.vm_with(OFFICE.into()).unwrap();
    assert_eq!(cloud.first_nic(next).ip, ip(101));
}

#[test]
fn an_address_that_a_device_answers_at_is_replaced_and_not_given_again() {
    let mut cloud = Cloud::with_office();
    let vm = cloud.vm_with(OFFICE.into()).unwrap();
    cloud.done(Command::Vm(VmCommand::Place { vm, node: NODE }));
    let Nic { mac, ip: first, probe, .. } = cloud.first_nic(vm);
    assert_eq!((first, probe), (ip(101), Probe::Replace));
    for _ in 0..2 {
        cloud.host_says(Report::AddressTaken(AddressTaken { vm, mac, ip: first, holder: OF_VMWARE }));
        assert_eq!(cloud.first_nic(vm).ip, ip(102));
    }
    let next = cloud.vm_with(OFFICE.into()).unwrap();
    assert_eq!(cloud.first_nic(next).ip, ip(103));
    let epoch = cloud.state.vms().get(&vm).unwrap().placement.unwrap().epoch;
    cloud.host_says(Report::Vm(VmReport::new(vm, epoch, Phase::Running)));
    assert_eq!(cloud.first_nic(vm).probe, Probe::None, "a guest keeps the address that it has had");
}

#[test]
fn a_pool_leaves_out_the_router_of_another_network_on_its_bridge() {
    let mut cloud = Cloud::with_office();
    let other = |router, pool| match office("other", "vmbr0", router, pool) {
        Command::Network(NetworkCommand::Create { name, range, outside, range6, .. }) => {
            Command::Network(NetworkCommand::Create { tenant: GUEST, name, range, outside, range6 })
        }
        _ => unreachable!(),
    };
    assert!(cloud.apply(other(105, (120, 130))).is_err());
    cloud.done(other(115, (120, 130)));
    let widen = NetworkCommand::Set { network: OFFICE, mtu: None, pool: Some((ip(100), ip(118))), router: None };
    assert!(cloud.apply(Command::Network(widen)).unwrap_err().to_string().contains("192.0.2.115"));
}

#[test]
fn a_shared_network_has_one_pool_and_tells_no_names() {
    let mut cloud = Cloud::with_office();
    assert!(cloud.members_vm_with(GUEST, OFFICE.into()).is_err());
    cloud.done(share(&[GUEST], &[]));
    let vms = [TenantId(1), GUEST].map(|tenant| cloud.members_vm_with(tenant, OFFICE.into()).unwrap());
    assert_eq!(vms.map(|vm| cloud.first_nic(vm).ip), [ip(101), ip(102)]);
    vms.into_iter().for_each(|vm| cloud.done(Command::Vm(VmCommand::Place { vm, node: NODE })));
    let told = cloud.state.assignment(NODE).unwrap();
    let network = told.networks.iter().find(|it| it.network == OFFICE).unwrap();
    assert_eq!((network.nics.len(), network.names.len()), (2, 0));
    assert!(cloud.apply(share(&[], &[GUEST])).unwrap_err().to_string().contains("of guest is in it"));
    assert!(cloud.members_vm_with(GUEST, LAN.into()).is_err());
    cloud.done(Command::Network(NetworkCommand::Share {
        network: OFFICE,
        add: vec![],
        remove: vec![],
        all: Some(true),
    }));
    assert!(cloud.apply(share(&[], &[GUEST])).unwrap_err().to_string().contains("shared with all tenants"));
}

#[test]
fn a_router_stays_in_its_network() {
    let mut cloud = Cloud::with_office();
    let add = vec!["172.16.0.0/16".parse().unwrap()];
    let change = model::AddressingChange::ChangeForwarding { vm: VM, add, remove: Vec::new() };
    cloud.done(Command::Network(NetworkCommand::ChangeAddressing { network: LAN, change }));
    let to_office = Command::Vm(VmCommand::SetNic { vm: VM, network: LAN, to: OFFICE.into() });
    assert!(cloud.apply(to_office).unwrap_err().to_string().contains("it has forwarding"));
}

#[test]
fn a_copy_names_the_chosen_addresses_that_it_lacks() {
    let mut cloud = Cloud::with_office();
    let vm = cloud.vm_with(NewNic { mac: Some(OF_VMWARE), ..with_ip(14) }).unwrap();
    let left_out = cloud.state.base_of_clone(cloud.state.vms().get(&vm).unwrap()).left_out;
    assert_eq!(left_out, [format!("mac={OF_VMWARE}"), format!("ip={}", ip(14))]);
}

#[test]
fn a_running_nic_keeps_its_mac_in_another_network_and_its_former_address_until_the_host_answers() {
    let mut cloud = Cloud::with_office();
    let epoch = cloud.epoch();
    cloud.host_says(Report::Vm(VmReport::new(VM, epoch, Phase::Running)));
    let old = cloud.first_nic(VM);
    let to_office = Command::Vm(VmCommand::SetNic { vm: VM, network: LAN, to: OFFICE.into() });
    let new_mac = Command::Vm(VmCommand::SetNic { vm: VM, network: LAN, to: with_mac(LAN, OF_VMWARE) });
    assert!(cloud.apply(new_mac).is_err(), "it runs");
    let former = NewNic { ip: Some(old.ip), ..LAN.into() };
    for is_made in [false, true] {
        cloud.done(to_office.clone());
        assert!(cloud.vm_with(former).is_err());
        let unchanged =
            Unchanged { cards: [old.mac].into_iter().collect(), reason: "it failed".into(), ..Default::default() };
        let report = DevicesReport {
            vm: VM,
            epoch,
            revision: cloud.vm().devices.revision,
            unchanged: (!is_made).then_some(unchanged),
        };
        cloud.host_says(Report::Devices(report));
        let now = cloud.first_nic(VM);
        assert_eq!((now.mac, now.ip), (old.mac, if is_made { ip(101) } else { old.ip }));
    }
    cloud.vm_with(former).unwrap();
}

#[test]
fn placement_rules_change_only_to_what_the_present_host_meets() {
    let mut cloud = Cloud::new();
    let other = cloud.vm_with(LAN.into()).unwrap();
    cloud.done(Command::Vm(VmCommand::Place { vm: other, node: NODE }));
    let set = |vm, apart: Option<&str>, label: Option<&str>| {
        let (anti_affinity_group, node_label) = (apart.map(Into::into), label.map(Into::into));
        Command::Vm(VmCommand::SetPlacement { vm, affinity_group: None, anti_affinity_group, node_label })
    };
    cloud.done(set(VM, Some("db"), None));
    assert!(cloud.apply(set(other, Some("db"), None)).is_err() && cloud.apply(set(other, None, Some("ssd"))).is_err());
    cloud.done(set(VM, Some(""), None));
    cloud.done(set(other, Some("db"), None));
    invariant::check(&cloud.state).unwrap();
}

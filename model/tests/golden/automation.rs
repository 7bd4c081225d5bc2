//! Examples of labels, and of the nouns that the EC2-compatible endpoint has brought.

use model::*;

use super::level2::example;

const TENANT: TenantId = TenantId(1);

/// Names the commands of these nouns. A command without a line here does not compile.
pub fn name(command: &Command) -> &'static str {
    use {
        InternetGatewayCommand as I, LaunchTemplateCommand as L, NatGatewayCommand as N, RouteTableCommand as R,
        ScalingGroupCommand as G, SubnetCommand as S, TargetGroupCommand as T,
    };
    match command {
        Command::Label(LabelCommand::Change { .. }) => "label.change",
        Command::Labelled(_) => "labelled",
        Command::KeyPair(command) => match command {
            KeyPairCommand::Create { .. } => "key-pair.create",
            KeyPairCommand::Delete { .. } => "key-pair.delete",
        },
        Command::Subnet(command) => match command {
            S::Create { .. } => "subnet.create",
            S::Set { .. } => "subnet.set",
            S::Delete { .. } => "subnet.delete",
        },
        Command::RouteTable(command) => match command {
            R::Create { .. } => "route-table.create",
            R::SetRoute { .. } => "route-table.set-route",
            R::Associate { .. } => "route-table.associate",
            R::Disassociate { .. } => "route-table.disassociate",
            R::SetMain { .. } => "route-table.set-main",
            R::Delete { .. } => "route-table.delete",
        },
        Command::InternetGateway(command) => match command {
            I::Create { .. } => "internet-gateway.create",
            I::Attach { .. } => "internet-gateway.attach",
            I::Detach { .. } => "internet-gateway.detach",
            I::Delete { .. } => "internet-gateway.delete",
        },
        Command::NatGateway(command) => match command {
            N::Create { .. } => "nat-gateway.create",
            N::Delete { .. } => "nat-gateway.delete",
        },
        Command::TargetGroup(command) => match command {
            T::Create { .. } => "target-group.create",
            T::Set { .. } => "target-group.set",
            T::Add { .. } => "target-group.add",
            T::Remove { .. } => "target-group.remove",
            T::Release { .. } => "target-group.release",
            T::Delete { .. } => "target-group.delete",
        },
        Command::LaunchTemplate(command) => match command {
            L::Create { .. } => "launch-template.create",
            L::AddVersion { .. } => "launch-template.add-version",
            L::SetDefault { .. } => "launch-template.set-default",
            L::DeleteVersions { .. } => "launch-template.delete-versions",
            L::Delete { .. } => "launch-template.delete",
        },
        Command::ScalingGroup(command) => match command {
            G::Create { .. } => "scaling-group.create",
            G::Set { .. } => "scaling-group.set",
            G::Remove { .. } => "scaling-group.remove",
            G::Delete { .. } => "scaling-group.delete",
            G::Tend { .. } => "scaling-group.tend",
            G::Resize { .. } => "scaling-group.resize",
            G::Replace { .. } => "scaling-group.replace",
            G::Refresh { .. } => "scaling-group.refresh",
            G::CancelRefresh { .. } => "scaling-group.cancel-refresh",
            G::NoteChecks { .. } => "scaling-group.note-checks",
            G::Accept { .. } => "scaling-group.accept",
            G::Release { .. } => "scaling-group.release",
        },
        older => panic!("{older:?} is named in names.rs"),
    }
}

pub fn commands() -> Vec<Command> {
    [of_machines(), of_security(), of_routing(), of_balancing(), of_scaling()].concat()
}

fn change() -> LabelChange {
    let set = [("env".into(), "test".into()), ("trefoil:type".into(), "gp3".into())].into();
    LabelChange { set, remove: vec![("old".into(), Some("1".into()))], clear: true, title: None }
}

fn key_pair() -> Command {
    let create =
        KeyPairCommand::Create { tenant: TENANT, name: String::new(), public_key: "ssh-ed25519 AAAA ci".into() };
    Command::KeyPair(create).with_labels("CI key".into(), change().set)
}

fn of_machines() -> Vec<Command> {
    let (vm, volume) = (VmId(1), VolumeId(1));
    let key = AccessKey { tenant: TENANT, id: Digest([40; 32]), sealed: Digest([41; 32]), issued: 0 };
    let (token, scope) = (Digest([42; 32]), Scope::All);
    let options = VmChange { hop_limit: Some(2), user_data: Some(vec![0x1f, 0x8b]), ..VmChange::default() };
    vec![
        Command::Label(LabelCommand::Change { things: vec![Thing::new(Noun::Vm, 1).part("root")], change: change() }),
        key_pair(),
        key_pair().unlabelled().clone(),
        Command::KeyPair(KeyPairCommand::Delete { key_pair: KeyPairId(1) }),
        Command::User(UserCommand::CreateAccessKey { name: "ci".into(), scope, token, valid_millis: Some(9000), key }),
        Command::Cloud(CloudCommand::SetRegion { name: "eu-central-1".into() }),
        Command::Vm(VmCommand::Configure { vm, change: options }),
        Command::Image(ImageCommand::Create { vm, name: "gold".into(), stop_grace_millis: Some(30_000) }),
        Command::Image(ImageCommand::Retire { image: ImageId(1) }),
        Command::Volume(VolumeCommand::SetEndsWithVm { volume, ends_with_vm: true }),
        Command::Volume(VolumeCommand::Retire { volume }),
    ]
}

fn of_security() -> Vec<Command> {
    let (vm, floating_ip, network) = (VmId(1), FloatingIpId(1), NetworkId(1));
    let rule = Rule { traffic: "icmp/3.4".parse().unwrap(), from: Sender::Anyone };
    let add = RuleEdit::Add { direction: Direction::In, rule, description: "too big".into(), must_be_new: true };
    let edits = vec![
        RuleEdit::Remove(WhichRule::Equal(Direction::Out, Rule::EVERYTHING)),
        RuleEdit::Describe(WhichRule::Number(2, Some(Direction::In)), "paths".into()),
        RuleEdit::Replace {
            number: 2,
            rule: Rule { traffic: Traffic::Protocol(47), ..rule },
            description: "GRE".into(),
        },
    ];
    let entry = AclEntry { direction: Direction::In, number: 110, is_ipv6: true };
    vec![
        Command::SecurityGroup(SecurityGroupCommand::CreateWith {
            tenant: TENANT,
            name: "app".into(),
            network: Some(network),
            description: "servers".into(),
            edits: vec![add],
        }),
        Command::SecurityGroup(SecurityGroupCommand::Edit { group: SecurityGroupId(1), edits, labels: change().set }),
        Command::SecurityGroup(SecurityGroupCommand::ChangeAcl {
            network,
            add: vec![entry],
            remove: vec![(Direction::Out, 100)],
        }),
        Command::FloatingIp(FloatingIpCommand::Replace { floating_ip, vm, if_free: true }),
        Command::FloatingIp(FloatingIpCommand::Detach { floating_ip, vm }),
        Command::FloatingIp(FloatingIpCommand::DeleteUnused { floating_ip }),
    ]
}

fn nat_gateway(subnet: SubnetId, floating_ip: FloatingIpId) -> Command {
    Command::NatGateway(NatGatewayCommand::Create { tenant: TENANT, name: "out".into(), subnet, floating_ip, ip: None })
}

fn of_routing() -> Vec<Command> {
    use {InternetGatewayCommand as I, RouteTableCommand as R, SubnetCommand as S};
    let (tenant, network, subnet, table) = (TENANT, NetworkId(1), SubnetId(1), RouteTableId(1));
    let (gateway, range) = (InternetGatewayId(1), "10.9.0.0/24".parse().unwrap());
    vec![
        Command::Network(NetworkCommand::CreateRouted { tenant, name: "shop".into(), range }),
        Command::Network(NetworkCommand::CreateDefault { tenant }),
        Command::Network(NetworkCommand::DeleteEmpty { network }),
        Command::Subnet(S::Create {
            tenant,
            name: "a".into(),
            network,
            range,
            zone: "a".into(),
            public_addresses: true,
        }),
        Command::Subnet(S::Set { subnet, public_addresses: true }),
        Command::Subnet(S::Delete { subnet }),
        Command::RouteTable(R::Create { tenant, name: "public".into(), network }),
        Command::RouteTable(R::SetRoute { table, target: Some(RouteTarget::Nat(NatGatewayId(1))), exists: Some(true) }),
        Command::RouteTable(R::Associate { table, subnet, replace: true }),
        Command::RouteTable(R::Disassociate { subnet }),
        Command::RouteTable(R::SetMain { table }),
        Command::RouteTable(R::Delete { table }),
        Command::InternetGateway(I::Create { tenant, name: "door".into(), network: Some(network) }),
        Command::InternetGateway(I::Attach { gateway, network }),
        Command::InternetGateway(I::Detach { gateway, network }),
        Command::InternetGateway(I::Delete { gateway }),
        nat_gateway(subnet, FloatingIpId(1)),
        Command::NatGateway(NatGatewayCommand::Delete { gateway: NatGatewayId(1) }),
    ]
}

fn target_group(network: NetworkId) -> Command {
    let (name, check) = ("pool".into(), TargetCheck::default());
    Command::TargetGroup(TargetGroupCommand::Create { tenant: TENANT, name, network, port: 80, check, drain_millis: 9 })
}

fn of_balancing() -> Vec<Command> {
    use {BalancerCommand as B, TargetGroupCommand as T};
    let (network, group, balancer) = (NetworkId(1), TargetGroupId(1), BalancerId(1));
    let (targets, groups) = (vec![GroupTarget { vm: VmId(1), port: 8080 }], vec![SecurityGroupId(1)]);
    let front = NewFront { subnets: vec![SubnetId(1)], groups: groups.clone(), public: true, ..NewFront::default() };
    let (name, flavor) = ("front".into(), "small".into());
    vec![
        target_group(network),
        Command::TargetGroup(T::Set { group, check: Some(TargetCheck::default()), drain_millis: Some(1) }),
        Command::TargetGroup(T::Add { group, targets: targets.clone() }),
        Command::TargetGroup(T::Remove { group, targets, now: true }),
        Command::TargetGroup(T::Release { group }),
        Command::TargetGroup(T::Delete { group }),
        Command::Balancer(B::CreateForGroups { tenant: TENANT, name, network, flavor, pair: true, front }),
        Command::Balancer(B::Listen {
            balancer,
            number: Some(1),
            port: Some(80),
            group: Some(group),
            labels: change(),
            protocol: None,
        }),
        Command::Balancer(B::StopListening { balancer, number: 1 }),
        Command::Balancer(B::Configure { balancer, protected: Some(true), groups: Some(groups), subnets: vec![] }),
    ]
}

fn machine() -> Box<MachineTemplate> {
    let launch = Launch { floating_ip: Some(false), user_data: vec![1], ..Launch::default() };
    Box::new(MachineTemplate { image: Some(ImageId(1)), flavor: "small".into(), launch, ..MachineTemplate::default() })
}

fn launch_template() -> Command {
    let (name, description) = ("web".into(), "first".into());
    Command::LaunchTemplate(LaunchTemplateCommand::Create { tenant: TENANT, name, description, machine: machine() })
}

fn settings(network: NetworkId, subnet: SubnetId) -> Box<ScalingChange> {
    let (template, place) = (Some(LaunchTemplateId(1)), Some((network, vec![subnet])));
    Box::new(ScalingChange { template, place, min: Some(0), max: Some(3), ..ScalingChange::default() })
}

fn of_scaling() -> Vec<Command> {
    use {LaunchTemplateCommand as L, ScalingGroupCommand as G};
    let (template, group, vm) = (LaunchTemplateId(1), ScalingGroupId(1), VmId(1));
    let settings = settings(NetworkId(1), SubnetId(1));
    vec![
        launch_template(),
        Command::LaunchTemplate(L::AddVersion { template, description: "second".into(), machine: machine() }),
        Command::LaunchTemplate(L::SetDefault { template, version: 2 }),
        Command::LaunchTemplate(L::DeleteVersions { template, versions: vec![1] }),
        Command::LaunchTemplate(L::Delete { template }),
        Command::ScalingGroup(G::Create { tenant: TENANT, name: "web".into(), settings: settings.clone() }),
        Command::ScalingGroup(G::Set { group, change: settings }),
        Command::ScalingGroup(G::Remove { group, vms: vec![vm], shrink: true }),
        Command::ScalingGroup(G::Delete { group, force: true }),
        Command::ScalingGroup(G::Tend { group }),
        Command::ScalingGroup(G::Resize { group, from: 1, to: 2 }),
        Command::ScalingGroup(G::Replace { group, vm }),
    ]
}

/// Adds a row to each table of these nouns.
pub fn add(state: &mut State) {
    let mut index = 5000;
    let mut done = |state: &mut State, command: Command| {
        let (actor, told) = (Actor::User { name: "root".into(), role: Role::Operator }, format!("{command:?}"));
        index += 1;
        let entry = Entry { at: Timestamp(0), request: None, actor, command, basis: Default::default() };
        state.apply(index, &entry).unwrap_or_else(|refusal| panic!("{told}: {refusal}"))
    };
    let quota = Quota { networks: 10, ..state.tenants().get(&TENANT).unwrap().quota };
    done(state, Command::Tenant(TenantCommand::SetQuota { tenant: TENANT, quota }));
    let ranges = vec![([198, 51, 100, 1].into(), [198, 51, 100, 9].into())];
    done(state, Command::FloatingIp(FloatingIpCommand::SetPool { ranges }));
    for command in [key_pair(), launch_template(), example("user.create-access-key"), example("cloud.set-region")] {
        done(state, command);
    }
    let Reply::Network(network) = done(state, example("network.create-default")) else { panic!("it is a network") };
    let subnet = state.subnets_in(network).next().unwrap().id;
    let address = done(state, Command::FloatingIp(FloatingIpCommand::Create { tenant: TENANT, vm: None }));
    done(state, nat_gateway(subnet, FloatingIp::replied(&address).unwrap()));
    done(state, target_group(network));
    let (name, settings) = ("web".into(), settings(network, subnet));
    done(state, Command::ScalingGroup(ScalingGroupCommand::Create { tenant: TENANT, name, settings }));
    // The copy for the waiting clone has to end before another begins. The clone leaves a tombstone.
    let id = |name| state.named::<Vm>(TENANT, name).unwrap().id;
    let (clone, vm) = (id("twin"), id("blank"));
    let source = state.vms().get(&vm).unwrap();
    let (Placement { node, epoch }, number) = (source.placement.unwrap(), source.backups.asked);
    let reports = vec![Report::Backup(command::BackupReport { vm, epoch, number, outcome: Err("full".into()) })];
    let incarnation = state.nodes().get(&node).unwrap().incarnation;
    let command = Command::Host(HostCommand::Report { node, incarnation, reports });
    state
        .apply(
            5900,
            &Entry { at: Timestamp(0), request: None, actor: Actor::Node(node), command, basis: Default::default() },
        )
        .unwrap();
    done(state, Command::Vm(VmCommand::Delete { vm: clone, force: false }));
    done(state, Command::Image(ImageCommand::Create { vm, name: String::new(), stop_grace_millis: None }));
}

pub fn refreshes() -> [Command; 4] {
    use ScalingGroupCommand as G;
    let (group, options) = (ScalingGroupId(1), model::RefreshOptions { checkpoints: vec![50], ..Default::default() });
    [
        G::Refresh { group, options },
        G::CancelRefresh { group },
        G::Accept { group, vm: VmId(1) },
        G::Release { group, vms: vec![VmId(1)], shrink: true },
    ]
    .map(Command::ScalingGroup)
}

//! Load balancers: made with their director, joined and left by servers.

use std::collections::BTreeMap;

use super::{Applied, Moment, check, vm};
use crate::{
    Balancer, BalancerCommand, BalancerId, Check, ImageId, NetworkId, Noun, Recovery, Rejection, Reply, Scaling,
    Server, State, TenantId, Timestamp, Vm, VmId, Wanted, setting,
};

const MOST_PORTS: u64 = 16;
/// keepalived checks each server of each port by itself.
const MOST_SERVERS: u64 = 250;
const MOST_WEIGHT: u64 = 100;
const MOST_DRAIN_MILLIS: u64 = 3_600_000;
/// Directors are placed before the tenant's other machines.
const PRIORITY: u8 = u8::MAX;

/// What an owner says of a load balancer.
struct Order<'a> {
    ports: &'a BTreeMap<u16, u16>,
    check: &'a Check,
    drain_millis: u64,
}

impl Order<'_> {
    fn check(&self) -> Result<(), Rejection> {
        check::between("ports", self.ports.len() as u64, 1, MOST_PORTS)?;
        if self.ports.iter().any(|(port, to)| *port == 0 || *to == 0) {
            return Err(check::invalid("port", 0, "1 to 65535"));
        }
        // Parse it again: a check from the log can hold what the parser refuses.
        if self.check.to_string().parse().as_ref() != Ok(self.check) {
            return Err(check::invalid("check", self.check, Check::ALLOWED));
        }
        check::between("drain_millis", self.drain_millis, 0, MOST_DRAIN_MILLIS)
    }
}

impl State {
    pub(super) fn apply_balancer(&mut self, m: Moment, command: &BalancerCommand) -> Applied {
        use BalancerCommand as C;
        match command {
            C::Create { tenant, name, network, flavor, ports, check, drain_millis } => {
                let order = Order { ports, check, drain_millis: *drain_millis };
                self.create_balancer(m, *tenant, name, (*network, flavor), &order)
            }
            C::Set { balancer, ports, check, drain_millis } => {
                let order = Order { ports, check, drain_millis: *drain_millis };
                self.set_balancer(m, *balancer, &order)
            }
            C::Join { balancer, vms, weight } => self.join_balancer(m, *balancer, vms, *weight),
            C::Leave { balancer, vms, now } => self.leave_balancer(m, *balancer, vms, *now),
            C::SetScaling { balancer, scaling } => self.set_scaling(m, *balancer, scaling.as_ref()),
            C::Grow { balancer, present, by } => self.grow_balancer(m, *balancer, *present, *by),
            C::Release { balancer, vm } => self.release_server(m, *balancer, *vm),
            C::Delete { balancer } => self.delete_balancer(m, *balancer),
            C::SetImage { image } => self.set_director_image(*image),
        }
    }

    fn create_balancer(
        &mut self,
        m: Moment,
        tenant: TenantId,
        name: &str,
        (network, flavor): (NetworkId, &str),
        order: &Order,
    ) -> Applied {
        self.may_create::<Balancer>(m, tenant, name, (self.setting(setting::TENANT_BALANCERS), "load balancers"))?;
        order.check()?;
        let image = self.cluster().director_image.filter(|image| self.images.contains(image));
        let image = image.ok_or_else(|| {
            Rejection::Stale("this cloud has no image for load balancers: an operator sets it with 'lb image'".into())
        })?;
        let after_loss = vm::AfterLoss { recovery: Recovery::Available, disposable: true, priority: PRIORITY };
        let (vm_name, groups) = (format!("lb-{name}"), &[]);
        let made = vm::Order {
            name: &vm_name,
            image,
            flavor,
            nics: &[network.into()],
            ssh_keys: &[],
            user_data: "",
            after_loss,
            groups,
            password_hash: "",
            anti_affinity_group: "",
        };
        let Reply::Vm(director) = self.create_vm(m, tenant, made)? else {
            return Err(Rejection::Stale("a director is a machine".into()));
        };
        let id = self.take_id::<Balancer>();
        self.put_balancer(Balancer {
            id,
            tenant,
            name: name.into(),
            director,
            ports: order.ports.clone(),
            check: order.check.clone(),
            servers: BTreeMap::new(),
            drain_millis: order.drain_millis,
            created_at: m.now,
            scaling: None,
        });
        Ok(Reply::Balancer(id))
    }

    fn set_balancer(&mut self, m: Moment, id: BalancerId, order: &Order) -> Applied {
        order.check()?;
        let row = self.visible_balancer(m, id)?.clone();
        let (ports, check) = (order.ports.clone(), order.check.clone());
        self.put_balancer(Balancer { ports, check, drain_millis: order.drain_millis, ..row });
        Ok(Reply::Balancer(id))
    }

    fn join_balancer(&mut self, m: Moment, id: BalancerId, vms: &[VmId], weight: u16) -> Applied {
        check::between("weight", weight.into(), 1, MOST_WEIGHT)?;
        let mut row = self.visible_balancer(m, id)?.clone();
        let network = |vm: &Vm| vm.nics.first().map(|nic| nic.network);
        let own = self.vms.get(&row.director).and_then(network);
        for vm in vms {
            let vm = self.owned_vm(m, *vm)?;
            if vm.tenant != row.tenant || network(vm) != own {
                return Err(check::invalid("vm", &vm.name, format!("in the network of load balancer '{}'", row.name)));
            }
            if let Some(other) = self.directed_by(vm.id) {
                let allowed = format!("a machine that is not the director of load balancer '{}'", other.name);
                return Err(check::invalid("vm", &vm.name, allowed));
            }
            let made = row.servers.get(&vm.id).is_some_and(|server| server.made);
            row.servers.insert(vm.id, Server { weight, leaves_at: None, made });
        }
        check::between("servers", row.servers.len() as u64, 0, MOST_SERVERS)?;
        self.change_servers(m.now, row);
        Ok(Reply::Balancer(id))
    }

    fn leave_balancer(&mut self, m: Moment, id: BalancerId, vms: &[VmId], now: bool) -> Applied {
        let mut row = self.visible_balancer(m, id)?.clone();
        let drain = if now { 0 } else { row.drain_millis };
        let mut made = Vec::new();
        for vm in vms {
            let server = row.servers.get_mut(vm).ok_or_else(|| {
                Rejection::Stale(format!("{} is no server of load balancer '{}'", self.vm_name(*vm), row.name))
            })?;
            if drain == 0 {
                made.extend(server.made.then_some(*vm));
                row.servers.remove(vm);
            } else {
                server.leaves_at.get_or_insert(m.now.plus_millis(drain));
            }
        }
        self.change_servers(m.now, row);
        made.into_iter().try_for_each(|vm| self.delete_vm(m, vm, false).map(drop))?;
        Ok(Reply::Balancer(id))
    }

    fn release_server(&mut self, m: Moment, id: BalancerId, vm: VmId) -> Applied {
        let row = self.balancers.get(&id).cloned();
        let leaves = |row: &Balancer| row.servers.get(&vm).and_then(|server| server.leaves_at);
        let Some(mut row) = row.filter(|row| leaves(row).is_some_and(|at| at <= m.now)) else {
            return Err(Rejection::Stale(format!("{vm} does not leave {id} now")));
        };
        let made = row.servers.remove(&vm).is_some_and(|server| server.made);
        self.change_servers(m.now, row);
        if made { self.delete_vm(m, vm, false) } else { Ok(Reply::Done) }
    }

    fn set_scaling(&mut self, m: Moment, id: BalancerId, scaling: Option<&Scaling>) -> Applied {
        let row = self.visible_balancer(m, id)?;
        if let Some(scaling) = scaling {
            check::between("max", scaling.max.into(), 1, MOST_SERVERS)?;
            check::between("min", scaling.min.into(), 0, scaling.max.into())?;
            check::between("cpu_percent", scaling.cpu_percent.into(), 5, 95)?;
            check::ssh_keys(&scaling.ssh_keys)?;
            check::user_data(&scaling.user_data)?;
            self.check_groups(row.tenant, &scaling.groups)?;
            if !self.flavors.contains(&scaling.flavor) {
                return Err(check::missing(Noun::Flavor, &scaling.flavor));
            }
        }
        let row = Balancer { scaling: scaling.cloned(), ..row.clone() };
        self.put_balancer(row);
        Ok(Reply::Balancer(id))
    }

    fn grow_balancer(&mut self, m: Moment, id: BalancerId, present: u16, by: u16) -> Applied {
        let mut row = self.visible_balancer(m, id)?.clone();
        let stays = |server: &&Server| server.leaves_at.is_none();
        let count = row.servers.values().filter(stays).count();
        let Some(scaling) = row.scaling.clone().filter(|_| count == usize::from(present)) else {
            return Err(Rejection::Stale(format!("load balancer '{}' has {count} servers", row.name)));
        };
        check::between("by", by.into(), 1, u64::from(scaling.max).saturating_sub(count as u64))?;
        let network = self.vms.get(&row.director).and_then(|vm| vm.nics.first()).map(|nic| nic.network);
        let network = network.ok_or_else(|| check::missing(Noun::Vm, row.director))?;
        let after_loss = vm::AfterLoss { recovery: Recovery::Available, disposable: true, priority: 0 };
        for _ in 0..by {
            let names = (self.cluster().last_vm + 1..).map(|number| format!("{}-{number}", row.name));
            let name = { names }.find(|name| self.named::<Vm>(row.tenant, name).is_none()).unwrap_or_default();
            let Scaling { image, flavor, ssh_keys, user_data, groups, .. } = &scaling;
            let order = vm::Order {
                name: &name,
                image: *image,
                flavor,
                nics: &[network.into()],
                ssh_keys,
                user_data,
                after_loss,
                groups,
                password_hash: "",
                anti_affinity_group: "",
            };
            // What was made before a refusal stays: all servers are as many as there is room for.
            match self.create_vm(m, row.tenant, order) {
                Ok(Reply::Vm(vm)) => drop(row.servers.insert(vm, Server { weight: 1, leaves_at: None, made: true })),
                Ok(_) => {}
                Err(refusal) if row.servers.values().filter(stays).count() == count => return Err(refusal),
                Err(_) => break,
            }
        }
        self.change_servers(m.now, row);
        Ok(Reply::Balancer(id))
    }

    fn delete_balancer(&mut self, m: Moment, id: BalancerId) -> Applied {
        let row = self.visible_balancer(m, id)?.clone();
        self.remove_balancer(id);
        let made = row.servers.iter().filter(|(_, server)| server.made).map(|(vm, _)| *vm);
        made.chain([row.director]).try_for_each(|vm| self.delete_vm(m, vm, false).map(drop))?;
        Ok(Reply::Done)
    }

    /// Names the load balancer that creates servers with what `uses` finds, as a reason to keep it.
    pub(super) fn scaled_by(&self, uses: impl Fn(&Scaling) -> bool) -> Option<String> {
        let mut rows = self.balancers().values();
        let row = rows.find(|row| row.scaling.as_ref().is_some_and(&uses))?;
        Some(format!("load balancer '{}' creates servers with it", row.name))
    }

    fn set_director_image(&mut self, image: ImageId) -> Applied {
        if !self.images.contains(&image) {
            return Err(check::missing(Noun::Image, image));
        }
        self.cluster_mut(|cluster| cluster.director_image = Some(image));
        Ok(Reply::Image(image))
    }

    /// Takes a VM that is deleted out of all load balancers.
    pub(super) fn leave_all_balancers(&mut self, now: Timestamp, vm: VmId) {
        let rows: Vec<Balancer> = self.balancers_of(vm).filter(|row| row.director != vm).cloned().collect();
        for mut row in rows {
            row.servers.remove(&vm);
            self.change_servers(now, row);
        }
    }

    /// Stores a load balancer whose servers have changed. Its director is charged by their number.
    fn change_servers(&mut self, now: Timestamp, row: Balancer) {
        let director = row.director;
        self.put_balancer(row);
        if let Some(vm) = self.vms.get(&director).cloned() {
            self.meter_vm(now, &vm);
        }
    }

    fn vm_name(&self, id: VmId) -> String {
        self.vms.get(&id).map_or_else(|| id.to_string(), |vm| vm.name.clone())
    }

    fn visible_balancer(&self, m: Moment, id: BalancerId) -> Result<&Balancer, Rejection> {
        let row = self.visible::<Balancer>(m, id)?;
        let goes = self.vms.get(&row.director).is_none_or(|vm| vm.wanted == Wanted::Deleted);
        if goes { Err(Rejection::Stale(format!("load balancer '{}' is being deleted", row.name))) } else { Ok(row) }
    }
}

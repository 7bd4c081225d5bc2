//! Creates VMs: checks that image, size, hardware and media go together, and makes the rows.

use std::net::Ipv4Addr;

use super::{
    Applied, EntryContext, check, launch,
    resize::Priced,
    vm::AfterLoss,
    volume::{Homes, NewRoot},
};
use crate::{
    Capacity, DataDisks, Devices, DiskLimits, Hardware, Image, ImageId, Launched, Network, NetworkId, NewNic, Nic,
    Noun, Rejection, Reply, SecurityGroupId, Sizing, State, TenantId, Vm, VmExtras, VmId, Wanted, amount::size_text,
    level,
};

/// Limit the VMs that one entry creates, and the total bytes of their keys and user data. No other entry is applied meanwhile.
pub(crate) const MOST_AT_ONCE: u64 = 1000;
const MOST_BYTES_AT_ONCE: usize = 8 << 20;

pub(super) struct Order<'a> {
    pub name: &'a str,
    pub image: ImageId,
    pub flavor: &'a str,
    pub nics: &'a [NewNic],
    pub ssh_keys: &'a [String],
    pub user_data: &'a str,
    pub after_loss: AfterLoss,
    pub groups: &'a [SecurityGroupId],
    pub password_hash: &'a str,
    pub anti_affinity_group: &'a str,
    pub extras: &'a VmExtras,
}

impl Order<'_> {
    fn names(&self, count: Option<u32>) -> Result<Vec<String>, Rejection> {
        let Some(count) = count else { return Ok(vec![self.name.into()]) };
        let data = self.user_data.len() + self.extras.launch.user_data.len();
        let bytes = data + self.ssh_keys.iter().map(String::len).sum::<usize>();
        check::between("count", count.into(), 1, MOST_AT_ONCE)?;
        let most = MOST_BYTES_AT_ONCE / bytes.max(1);
        if count as usize > most {
            return Err(check::invalid(
                "count",
                count,
                format!("at most {most} with {bytes} bytes of keys and user data"),
            ));
        }
        Ok((1..=count).map(|number| format!("{}-{number}", self.name)).collect())
    }
}

/// What the VMs of an order are like, once it is checked.
pub(super) struct Template {
    /// The disk is that of the root disk and the data disks together.
    pub size: Capacity,
    priced: Priced,
    hardware: Hardware,
    /// The order's extras, with the data disks of the image.
    extras: VmExtras,
}

/// An order that has passed all checks.
struct Plan {
    names: Vec<String>,
    template: Template,
    root: Option<NewRoot>,
    homes: Homes,
    /// For each card, the address of each VM.
    addresses: Vec<Vec<Ipv4Addr>>,
    /// One for each VM, or none.
    floating_ips: Vec<Ipv4Addr>,
    ssh_keys: Vec<String>,
    key_pair: String,
}

impl State {
    /// Creates VMs of a load balancer. They hold no data, so their disks are local whatever the default pool is.
    pub(super) fn create_local_vms(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Applied {
        let mut extras = order.extras.clone();
        extras.storage.pool = Some(crate::StoragePoolId::LOCAL);
        extras.launch.floating_ip.get_or_insert(false);
        self.create_vms(m, tenant, Order { extras: &extras, ..order }, count)
    }

    /// Makes the checks of [`Self::create_local_vms`], and creates nothing.
    pub(super) fn check_local_vms(
        &self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Result<(), Rejection> {
        let mut extras = order.extras.clone();
        extras.storage.pool = Some(crate::StoragePoolId::LOCAL);
        extras.launch.floating_ip.get_or_insert(false);
        self.plan_vms(m, tenant, &Order { extras: &extras, ..order }, count).map(drop)
    }

    /// Creates the VMs, after all checks have passed for all of them. Replies with the first VM.
    pub(super) fn create_vms(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Applied {
        let mut plan = self.plan_vms(m, tenant, &order, count);
        if let Some((least, most)) = order.extras.launch.least.zip(count) {
            check::between("least_count", least.into(), 1, most.into())?;
            plan = plan.or_else(|_| self.plan_as_many_as_fit(m, tenant, &order, least, most));
        }
        let Plan { names, template, root, homes, addresses, floating_ips, ssh_keys, key_pair } = plan?;
        let (first, extras) = (VmId(self.cluster().last_vm + 1), &template.extras);
        let launch = &extras.launch;
        let (user_data, binary_data) = match launch.user_data.is_empty() {
            true => (order.user_data.into(), Vec::new()),
            false => launch::text_or_bytes(&launch.user_data),
        };
        let batch = order.name.is_empty().then_some(first);
        let is_public = !floating_ips.is_empty();
        let launched = Launched { batch, key_pair, metadata: launch.metadata, binary_data, is_public };
        for (number, name) in names.iter().enumerate() {
            let id = VmId(first.0 + number as u64);
            let nics = order.nics.iter().zip(&addresses).map(|(nic, ips)| self.make_nic(nic, ips[number])).collect();
            let order = Order { name, ssh_keys: &ssh_keys, user_data: &user_data, ..order };
            self.add_vm(m, tenant, order, (&template, &launched), nics);
            self.give_storage(m, id, root, extras);
            self.give_new_volumes(m, (tenant, id), extras, &homes);
            if let Some(ip) = floating_ips.get(number) {
                self.put_new_floating_ip(m, tenant, *ip, Some(id), true);
            }
        }
        Ok(Reply::Vm(first))
    }

    /// Makes all checks for the VMs of an order, and finds their addresses.
    fn plan_vms(
        &self,
        m: EntryContext,
        tenant: TenantId,
        order: &Order,
        count: Option<u32>,
    ) -> Result<Plan, Rejection> {
        let (names, launch) = (self.new_names(order, count)?, &order.extras.launch);
        check::seed(order.ssh_keys, order.user_data)?;
        check::anti_affinity_group(order.anti_affinity_group)?;
        order.after_loss.check()?;
        let owner = self.visible_tenant(m, tenant)?;
        for name in &names {
            self.may_name_vm(tenant, name)?;
        }
        let mut template = self.check_template(m, tenant, order)?;
        let (size, extras, count) = (template.size, &template.extras, names.len());
        self.within_quota(owner, count as u64, names.iter().fold(Capacity::default(), |sum, _| sum.plus(size)))?;
        let (root, own_size) = self.check_storage(m, (tenant, order.name), extras, size, count as u64)?;
        let homes = self.check_new_volumes(m, tenant, extras, size.disk_bytes, count as u64)?;
        template.size = own_size;
        let chosen = self.chosen_subnet(tenant, launch, order.nics)?;
        let addresses = self.addresses_of_cards(tenant, order.nics, chosen, count)?;
        let networks: Vec<NetworkId> = order.nics.iter().map(|nic| nic.network).collect();
        self.check_groups_in(tenant, order.groups, &networks)?;
        let network = self.visible::<Network>(m, networks[0])?;
        let subnet = self.subnet_at(network.id, addresses[0][0]);
        template.extras.node_label = self.node_label_in(subnet, &order.extras.node_label)?;
        let floating_ips = self.automatic_addresses(m, (network, subnet), launch.floating_ip, count)?;
        let (ssh_keys, key_pair) = self.keys_with_pair(tenant, order.ssh_keys, launch)?;
        Ok(Plan { names, template, root, homes, addresses, floating_ips, ssh_keys, key_pair })
    }

    /// Searches for the largest count that passes the checks, given that `refused` does not.
    fn plan_as_many_as_fit(
        &self,
        m: EntryContext,
        tenant: TenantId,
        order: &Order,
        mut fits: u32,
        mut refused: u32,
    ) -> Result<Plan, Rejection> {
        let mut best = self.plan_vms(m, tenant, order, Some(fits))?;
        while refused - fits > 1 {
            let middle = fits.midpoint(refused);
            match self.plan_vms(m, tenant, order, Some(middle)) {
                Ok(plan) => (best, fits) = (plan, middle),
                Err(_) => refused = middle,
            }
        }
        Ok(best)
    }

    fn new_names(&self, order: &Order, count: Option<u32>) -> Result<Vec<String>, Rejection> {
        let names = order.names(count)?;
        if !order.name.is_empty() || !self.knows(level::AUTOMATION) {
            return Ok(names);
        }
        Ok((self.cluster().last_vm + 1..).take(names.len()).map(|id| self.long_name(Noun::Vm, id)).collect())
    }

    /// Checks that image, flavor, groups and extras go together.
    pub(super) fn check_template(
        &self,
        m: EntryContext,
        tenant: TenantId,
        order: &Order,
    ) -> Result<Template, Rejection> {
        let is_blank = order.image == ImageId::NONE && self.knows(level::EVERYDAY);
        let directors = self.images.get(&order.image).filter(|it| self.cluster().director_image == Some(it.id));
        let image =
            if is_blank { None } else { Some(directors.map_or_else(|| self.disk_image(m, tenant, order.image), Ok)?) };
        let sizing = order.extras.size;
        let priced = self.priced(order.flavor, sizing, order.image)?;
        self.check_groups(tenant, order.groups)?;
        let size = Capacity { disk_bytes: root_bytes(&priced, sizing, image)?, ..priced.size };
        let isos = order.extras.cdroms.iter().map(|id| self.iso(m, tenant, *id)).collect::<Result<Vec<_>, _>>()?;
        let installer = isos.iter().copied().find(|iso| is_blank && iso.needs.boots != Default::default());
        let blamed = if sizing == Sizing::default() { order.flavor } else { "" };
        image.or(installer).map_or(Ok(()), |image| image.must_fit(blamed, size))?;
        let parts = image.map_or(&[][..], |image| &image.parts.disks);
        let extras = VmExtras { disks: [parts, &order.extras.disks].concat(), ..order.extras.clone() };
        check::extras(&extras)?;
        extras.launch.check()?;
        self.check_disk_images(m, tenant, order.extras)?;
        self.must_be_runnable(size)?;
        let hardware = self.new_hardware(&extras, size.vcpus, image, installer)?;
        let firmware = hardware.firmware.unwrap_or_default();
        if let Some(iso) = installer
            .or(isos.first().copied())
            .filter(|_| is_blank && !isos.iter().any(|it| it.needs.boots.by(firmware)))
        {
            let allowed = match installer {
                Some(_) => format!("an ISO that boots by {firmware}: this one boots only by the other firmware"),
                None => "an ISO that boots, because the disk is blank: this one has no boot record".into(),
            };
            return Err(check::invalid("cdrom", &iso.name, allowed));
        }
        let disk_bytes = size.disk_bytes + extras.disks.iter().map(|disk| disk.bytes).sum::<u64>();
        Ok(Template { size: Capacity { disk_bytes, ..size }, priced, hardware, extras })
    }

    fn check_disk_images(&self, m: EntryContext, tenant: TenantId, extras: &VmExtras) -> Result<(), Rejection> {
        for (at, (name, id)) in extras.disk_images.iter().enumerate() {
            let is_again = extras.disk_images[..at].iter().any(|(earlier, _)| earlier == name);
            let disk = extras.disks.iter().find(|disk| disk.name == *name && !is_again);
            let disk = disk.ok_or_else(|| check::invalid("disk", name, "a new data disk, with one image"))?;
            self.disk_image(m, tenant, *id)?.must_go_into("size", disk.bytes)?;
        }
        Ok(())
    }

    fn add_vm(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        (template, launched): (&Template, &Launched),
        nics: Vec<Nic>,
    ) {
        let id = self.cluster_mut(|cluster| {
            cluster.last_vm += 1;
            VmId(cluster.last_vm)
        });
        let Template { size, priced, hardware, extras } = template;
        let disks: DataDisks = extras.disks.iter().cloned().collect();
        let number = |name: &String| disks.list.iter().find(|(_, disk)| disk.name == *name).map(|(number, _)| *number);
        let disk_images = extras.disk_images.iter().filter_map(|(name, image)| Some((number(name)?, *image))).collect();
        let cdroms = std::array::from_fn(|drive| extras.cdroms.get(drive).copied());
        let mut vm = Vm {
            id,
            tenant,
            name: order.name.into(),
            flavor: priced.flavor.clone(),
            image: order.image,
            size: *size,
            weight_milli: priced.weight_milli,
            nics,
            ssh_keys: order.ssh_keys.to_vec(),
            user_data: order.user_data.into(),
            wanted: Wanted::Running,
            recovery: order.after_loss.recovery,
            disposable: order.after_loss.disposable,
            priority: order.after_loss.priority,
            reason: "waiting for a node".into(),
            request: m.request,
            created_at: m.now,
            changed_at: m.now,
            groups: order.groups.to_vec(),
            password_hash: order.password_hash.into(),
            anti_affinity_group: order.anti_affinity_group.into(),
            disks,
            affinity_group: extras.affinity_group.clone(),
            node_label: extras.node_label.clone(),
            hardware: hardware.clone(),
            disk_limits: DiskLimits { flavor: priced.disk_limit, own: extras.disk_limit, ..DiskLimits::default() },
            included_disk_bytes: priced.included_disk_bytes,
            devices: Devices { cdroms, boot_order: extras.boot_order.clone(), ..Devices::default() },
            disk_images,
            protected: extras.launch.protected,
            launched: launched.clone(),
            ..Vm::default()
        };
        self.keep_scheduled(m.now, &mut vm);
        self.put_vm(vm);
    }
}

/// Returns the size of the root disk: as chosen, in whole MiB, or else the flavor's or the image's.
fn root_bytes(priced: &Priced, sizing: Sizing, image: Option<&Image>) -> Result<u64, Rejection> {
    let least = image.map_or(0, |image| image.virtual_bytes);
    let bytes = sizing.disk_bytes.unwrap_or(priced.size.disk_bytes.max(least));
    if bytes == 0 && image.is_none() {
        return Err(check::invalid("disk", size_text(0), "a size such as 20G: a blank disk has none of its own"));
    }
    if sizing.disk_bytes.is_none() || bytes == least {
        return Ok(bytes);
    }
    check::size(Capacity { disk_bytes: bytes, ..priced.size }, 0)?;
    image.map_or(Ok(()), |image| image.must_go_into("disk", bytes))?;
    Ok(bytes.next_multiple_of(1 << 20))
}

//! Creates VMs: checks that image, size, hardware and media go together, and makes the rows.

use super::{Applied, EntryContext, check, resize::Priced, vm::AfterLoss};
use crate::{
    Capacity, DataDisks, Devices, DiskLimits, Hardware, Image, ImageId, NewNic, Nic, Rejection, Reply, SecurityGroupId,
    Sizing, State, TenantId, Vm, VmExtras, VmId, Wanted, amount::size_text, level,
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
        let bytes = self.user_data.len() + self.ssh_keys.iter().map(String::len).sum::<usize>();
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
        self.create_vms(m, tenant, Order { extras: &extras, ..order }, count)
    }

    /// Creates the VMs, after all checks have passed for all of them. Replies with the first VM.
    pub(super) fn create_vms(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Applied {
        let names = order.names(count)?;
        check::seed(order.ssh_keys, order.user_data)?;
        check::anti_affinity_group(order.anti_affinity_group)?;
        order.after_loss.check()?;
        let owner = self.visible_tenant(m, tenant)?;
        for name in &names {
            self.may_name_vm(tenant, name)?;
        }
        let mut template = self.check_template(m, tenant, &order)?;
        let (size, extras) = (template.size, &template.extras);
        self.within_quota(owner, names.len() as u64, names.iter().fold(Capacity::default(), |sum, _| sum.plus(size)))?;
        let (root, size) = self.check_storage(m, (tenant, order.name), extras, size, names.len() as u64)?;
        template.size = size;
        let addresses = self.addresses_for(tenant, order.nics, names.len())?;
        let first = VmId(self.cluster().last_vm + 1);
        for (number, name) in names.iter().enumerate() {
            let nics = order.nics.iter().zip(&addresses).map(|(nic, ips)| self.make_nic(nic, ips[number])).collect();
            self.add_vm(m, tenant, Order { name, ..order }, &template, nics);
            self.give_storage(m, VmId(first.0 + number as u64), root, extras);
        }
        Ok(Reply::Vm(first))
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

    fn add_vm(&mut self, m: EntryContext, tenant: TenantId, order: Order, template: &Template, nics: Vec<Nic>) {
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

//! Images: records one whose bytes are already stored on nodes, and changes, shares and deletes it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Boots, Capacity, Digest, Firmware, HardwareKind, Image, ImageFormat, ImageId, ImageNeeds, NeedsChange, NodeId,
    Noun, Rejection, ReplicaState, Reply, RequestId, Resource, Sharing, State, TenantId, Vm,
    amount::size_text,
    apply::{Applied, EntryContext},
    check, setting,
};

pub(in crate::apply) struct File {
    pub format: ImageFormat,
    pub size_bytes: u64,
    pub virtual_bytes: u64,
    pub digest: Digest,
    pub needs: ImageNeeds,
    pub parts: crate::ImageParts,
}

/// Largest image size. It exceeds any host's disk and keeps sums far from overflow.
pub(super) const MAX_BYTES: u64 = 1 << 50;

impl ImageNeeds {
    /// Checks the values, also before the first byte of an upload.
    ///
    /// # Errors
    /// Names the first value that is not allowed.
    pub fn check(&self) -> Result<(), Rejection> {
        check::between("min_memory", self.memory_bytes, 0, MAX_BYTES)?;
        check::between("min_disk", self.disk_bytes, 0, MAX_BYTES)?;
        let (login, good) = (&self.login, |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if login.len() > 32 || login.starts_with('-') || !login.bytes().all(good) {
            return Err(check::invalid(
                "login",
                login,
                "at most 32 letters, digits, '.', '_' or '-', and no '-' first",
            ));
        }
        Ok(())
    }
}

impl Image {
    /// Refuses a flavor that gives a machine less than the image needs. Without a flavor the size itself is refused.
    pub(in crate::apply) fn must_fit(&self, flavor: &str, size: Capacity) -> Result<(), Rejection> {
        let sizes =
            [("memory", self.needs.memory_bytes, size.memory_bytes), ("disk", self.needs.disk_bytes, size.disk_bytes)];
        let Some((what, least, has)) = sizes.into_iter().find(|(_, least, has)| has < least) else { return Ok(()) };
        let (least, name) = (size_text(least), &self.name);
        Err(match flavor {
            "" => check::invalid(what, size_text(has), format!("at least {least}, which image '{name}' needs")),
            _ => check::invalid(
                "flavor",
                flavor,
                format!("one with at least {least} of {what}, which image '{name}' needs"),
            ),
        })
    }

    /// Refuses a disk that is smaller than the image's.
    pub(in crate::apply) fn must_go_into(&self, field: &str, bytes: u64) -> Result<(), Rejection> {
        if self.virtual_bytes <= bytes {
            return Ok(());
        }
        let allowed = format!("at least {}, the disk of image '{}'", size_text(self.virtual_bytes), self.name);
        Err(check::invalid(field, size_text(bytes), allowed))
    }

    pub(in crate::apply) fn must_be_a_disk(&self) -> Result<(), Rejection> {
        if !self.is_iso() {
            return self.must_have_file();
        }
        let allowed = format!("a disk, not an ISO; 'vm create NAME --cdrom {} --disk 20G' installs from it", self.name);
        Err(check::invalid("image", &self.name, allowed))
    }
}

impl State {
    /// Returns the requirements that an image made from the VM's disk has.
    pub fn needs_of(&self, vm: &Vm) -> ImageNeeds {
        let of_base = self.images.get(&vm.base()).map(|image| image.needs.clone()).unwrap_or_default();
        let (firmware, hardware) = (self.firmware_of(vm), vm.hardware.kind);
        ImageNeeds { warm: false, firmware, hardware, boots: Boots::default(), ..of_base }
    }

    /// Finds an image that a disk of this tenant may be made from.
    pub(in crate::apply) fn disk_image(
        &self,
        m: EntryContext,
        tenant: TenantId,
        id: ImageId,
    ) -> Result<&Image, Rejection> {
        let image = self.usable_image(m, tenant, id)?;
        image.must_be_a_disk().map(|()| image)
    }

    /// Finds an image that may go into a CD drive of this tenant.
    pub(in crate::apply) fn iso(&self, m: EntryContext, tenant: TenantId, id: ImageId) -> Result<&Image, Rejection> {
        let image = self.usable_image(m, tenant, id)?;
        if image.is_iso() {
            Ok(image)
        } else {
            Err(check::invalid("cdrom", &image.name, "an ISO, not the image of a disk"))
        }
    }

    pub(in crate::apply) fn usable_image(
        &self,
        m: EntryContext,
        tenant: TenantId,
        id: ImageId,
    ) -> Result<&Image, Rejection> {
        let is_usable = |image: &&Image| image.is_listed() && (image.is_usable_by(tenant) || m.may_see(image.tenant));
        self.images.get(&id).filter(is_usable).ok_or_else(|| check::missing(Noun::Image, id))
    }

    /// Changes what new machines of the image need and get.
    pub(in crate::apply) fn set_image(&mut self, m: EntryContext, id: ImageId, change: &NeedsChange) -> Applied {
        let mut image = self.visible::<Image>(m, id)?.clone();
        let (former, needs) = (image.needs.firmware(), &mut image.needs);
        needs.memory_bytes = change.memory_bytes.unwrap_or(needs.memory_bytes);
        needs.disk_bytes = change.disk_bytes.unwrap_or(needs.disk_bytes);
        needs.hardware = change.hardware.unwrap_or(needs.hardware);
        needs.firmware = change.firmware.unwrap_or(needs.firmware());
        needs.login = change.login.clone().unwrap_or(needs.login.clone());
        needs.check()?;
        if (needs.hardware, needs.firmware) == (HardwareKind::Windows, Firmware::Bios) {
            return Err(check::invalid(
                "firmware",
                Firmware::Bios,
                "uefi for the hardware windows; 'compatible' has both",
            ));
        }
        let made = self.index.vms_by_image.get(&id).into_iter().flatten().filter_map(|vm| self.vms.get(vm));
        let made: Vec<Vm> = made.filter(|vm| vm.base() == id).cloned().collect();
        let has_other_firmware = needs.firmware != former;
        let nodes: BTreeSet<NodeId> = made.iter().flat_map(Vm::hosts).chain(image.keepers()).collect();
        // Its machines have had the image's firmware so far, and may not boot with the other.
        for mut vm in made.into_iter().filter(|_| has_other_firmware) {
            vm.hardware.firmware.get_or_insert(former);
            self.put_vm(vm);
        }
        self.put_image(image);
        self.renumber_fetchers(id);
        nodes.into_iter().for_each(|node| self.renumber_node(node));
        Ok(Reply::Image(id))
    }

    pub(in crate::apply) fn import_image(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        name: &str,
        file: File,
        holders: &[NodeId],
    ) -> Applied {
        self.may_import(m, tenant, name, file.size_bytes, m.request)?;
        check::between("virtual_bytes", file.virtual_bytes, 1, MAX_BYTES)?;
        file.needs.check()?;
        check::data_disks(&file.parts.disks)?;
        let replicas: BTreeMap<_, _> = holders.iter().map(|node| (*node, ReplicaState::Good)).collect();
        if replicas.is_empty() {
            return Err(check::invalid("replicas", "none", "at least one node that holds the bytes"));
        }
        if let Some(gone) = replicas.keys().find(|node| !self.nodes.contains(node)) {
            return Err(check::missing(Noun::Node, gone));
        }
        let id = self.take_image_id();
        let File { format, size_bytes, virtual_bytes, digest, needs, parts } = file;
        let wanted_replicas = u32::try_from(self.setting(setting::IMAGE_REPLICAS)).unwrap_or(1);
        let nodes: Vec<_> = replicas.keys().copied().collect();
        let image = Image {
            id,
            tenant,
            name: name.into(),
            format,
            size_bytes,
            virtual_bytes,
            digest,
            wanted_replicas,
            replicas,
            backup: None,
            rehearsal: None,
            rehearsed: None,
            created_at: m.now,
            needs: ImageNeeds { firmware: needs.firmware(), ..needs },
            sharing: Sharing::default(),
            parts,
            of_volume: None,
            volume_name: String::new(),
            spec: None,
            hidden: false,
            is_manual: false,
            stands_alone: false,
            in_pool: None,
        };
        self.meter_image(m.now, &image);
        self.put_image(image);
        self.forget_upload(tenant, m.request);
        nodes.into_iter().for_each(|node| self.renumber_node(node));
        Ok(Reply::Image(id))
    }

    /// Checks an upload before its first byte is sent, and again when the image is recorded. `request` identifies the upload, so
    /// that its own reservation is not counted against the quota.
    pub(super) fn may_import(
        &self,
        m: EntryContext,
        tenant: TenantId,
        name: &str,
        size_bytes: u64,
        request: RequestId,
    ) -> Result<(), Rejection> {
        check::dotted("name", name)?;
        check::not_an_id::<ImageId>("name", name)?;
        check::between("size_bytes", size_bytes, 1, MAX_BYTES)?;
        let owner = self.visible_tenant(m, tenant)?;
        if self.images_named(tenant, name).next().is_some() {
            return Err(check::exists(Noun::Image, name));
        }
        let limit = Self::limit(owner.quota.image_bytes);
        let used = self.usage(tenant).image_bytes - self.room_of_upload(tenant, request);
        if used.saturating_add(size_bytes) > limit {
            let (tenant, what) = (owner.name.clone(), "bytes of images".into());
            return Err(Rejection::Quota { tenant, what, limit, used, asked: size_bytes });
        }
        Ok(())
    }

    /// Changes who may use the image. Machines that were made from it stay.
    pub(in crate::apply) fn share_image(
        &mut self,
        m: EntryContext,
        id: ImageId,
        add: &[TenantId],
        remove: &[TenantId],
        all: Option<bool>,
    ) -> Applied {
        let mut image = self.visible::<Image>(m, id)?.clone();
        if image.backup.is_some() || !image.is_listed() {
            return Err(check::invalid(
                "image",
                &image.name,
                "no backup or snapshot; 'image create' makes one to share",
            ));
        }
        self.change_sharing(&mut image.sharing, image.tenant, (add, remove, all))?;
        self.put_image(image);
        Ok(Reply::Image(id))
    }

    pub(in crate::apply) fn change_sharing(
        &self,
        sharing: &mut Sharing,
        owner: TenantId,
        (add, remove, all): (&[TenantId], &[TenantId], Option<bool>),
    ) -> Result<(), Rejection> {
        if let Some(gone) = add.iter().find(|tenant| !self.tenants.contains(*tenant)) {
            return Err(check::missing(Noun::Tenant, gone));
        }
        sharing.tenants.extend(add);
        sharing.tenants.retain(|tenant| *tenant != owner && !remove.contains(tenant) && self.tenants.contains(tenant));
        sharing.all = all.unwrap_or(sharing.all);
        if sharing.all && !remove.is_empty() && self.knows(crate::level::V5) {
            let why = "it is shared with all tenants, so none can be left out; end that first";
            return Err(Rejection::Stale(why.into()));
        }
        check::between("tenants", sharing.tenants.len() as u64, 0, Sharing::MAX)
    }

    pub(in crate::apply) fn delete_image(&mut self, m: EntryContext, id: ImageId) -> Applied {
        let image = self.visible::<Image>(m, id)?;
        let machines = self.vms_of_image(id);
        if machines > 0 && !self.may_be_hidden(image) {
            let who = if machines == 1 { "a machine is".into() } else { format!("{machines} machines are") };
            let by = format!("{who} made from it: trefoil vm list --image {id}");
            return Err(check::in_use(Noun::Image, &image.name, by));
        }
        self.retire_image(m, id)
    }

    /// Deletes an image, or hides it while disks stand on it.
    pub(in crate::apply) fn retire_image(&mut self, m: EntryContext, id: ImageId) -> Applied {
        let image = self.visible::<Image>(m, id)?;
        if self.cluster().director_image == Some(id) {
            return Err(check::in_use(Noun::Image, &image.name, "load balancers are made from it".into()));
        }
        // Only the owner's scaling rules block the deletion of the image, not those of other tenants.
        let uses_it = |row: &&crate::Balancer| row.scaling.as_ref().is_some_and(|scaling| scaling.image == id);
        if let Some(row) = self.owned::<crate::Balancer>(image.tenant).find(uses_it) {
            return Err(check::in_use(
                Noun::Image,
                &image.name,
                format!("load balancer '{}' creates servers with it", row.name),
            ));
        }
        if image.rehearsal.is_some() {
            return Err(check::in_use(Noun::Image, &image.name, "a rehearsal of it is under way".into()));
        }
        if let Some(child) = self.stood_upon(id) {
            return Err(check::in_use(Noun::Image, &image.name, child));
        }
        let nodes: Vec<_> = image.replicas.keys().copied().collect();
        if let Some(of) = image.backup.filter(|of| self.backups_of(of.vm).all(|other| other.id <= id)) {
            // The newest backup is being deleted, and no older backup equals the disk.
            self.vms.update(&of.vm, |vm| vm.backups.current = false);
        }
        self.stop_meter(m.now, Resource::Image(id));
        if self.cluster().default_image == Some(id) {
            self.cluster_mut(|cluster| cluster.default_image = None);
        }
        match self.images.get(&id).filter(|_| self.is_stood_upon(id)) {
            Some(image) => {
                self.put_image(Image { hidden: true, in_pool: None, sharing: Sharing::default(), ..image.clone() })
            }
            None => self.remove_image(id),
        }
        self.drop_all_labels(Noun::Image, id.0);
        nodes.into_iter().for_each(|node| self.renumber_node(node));
        Ok(Reply::Done)
    }

    /// Sends the new sources of an image, after its replicas changed, to the hosts that still have to fetch it or one of its
    /// increments.
    pub(in crate::apply) fn renumber_fetchers(&mut self, id: ImageId) {
        let mut nodes = self.fetchers(id);
        for increment in self.with_increments(id) {
            nodes.extend(self.fetchers(increment));
            // Hosts that already have the increment may have to fetch its parent again.
            nodes.extend(self.images.get(&increment).filter(|_| increment != id).into_iter().flat_map(Image::keepers));
        }
        nodes.into_iter().for_each(|node| self.renumber_node(node));
    }

    fn fetchers(&self, id: ImageId) -> BTreeSet<NodeId> {
        let replicas = self.images.get(&id).into_iter().flat_map(|image| &image.replicas);
        let keepers = replicas.filter(|(_, state)| **state == ReplicaState::Wanted).map(|(node, _)| *node);
        let machines = self.index.vms_by_image.get(&id).into_iter().flatten().filter_map(|vm| self.vms.get(vm));
        let makers = machines.filter(|vm| !vm.existed).filter_map(|vm| vm.placement).map(|placement| placement.node);
        let rehearsal = self.images.get(&id).and_then(|image| image.rehearsal.as_ref()?.placement);
        let rehearsing = rehearsal.map(|placement| placement.node);
        let jobs =
            self.storage_jobs.values().filter(|job| job.placement.is_some() && self.image_of_job(job) == Some(id));
        let readers = self.vms_of_medium(id).flat_map(Vm::hosts);
        keepers
            .chain(makers)
            .chain(readers)
            .chain(rehearsing)
            .chain(jobs.filter_map(|job| Some(job.placement?.node)))
            .collect()
    }

    /// Returns whether other hosts that are up have all the good copies that the image wants.
    pub(crate) fn can_spare_copy(&self, image: &Image, node: NodeId) -> bool {
        let is_up = |id: &NodeId| self.nodes.get(id).is_some_and(|it| it.state == crate::NodeState::Up);
        let others = image.replicas.iter().filter(|(id, it)| **id != node && **it == ReplicaState::Good && is_up(id));
        others.count() >= image.wanted_replicas.max(1) as usize
    }

    pub(in crate::apply) fn drop_replica(&mut self, id: ImageId, node: NodeId) -> Applied {
        let mut image = self.images.get(&id).ok_or_else(|| check::missing(Noun::Image, id))?.clone();
        if !self.can_spare_copy(&image, node) || image.replicas.remove(&node).is_none() {
            return Err(Rejection::Stale(format!("{id} has no spare copy on {node}")));
        }
        self.put_image(image);
        self.renumber_node(node);
        self.renumber_fetchers(id);
        Ok(Reply::Done)
    }

    pub(in crate::apply) fn add_replica(&mut self, m: EntryContext, id: ImageId, node: NodeId) -> Applied {
        let image = self.images.get(&id).ok_or_else(|| check::missing(Noun::Image, id))?;
        if !self.nodes.contains(&node) {
            return Err(check::missing(Noun::Node, node));
        }
        if image.keepers().any(|keeper| keeper == node) {
            return Err(Rejection::Stale(format!("{node} is to hold {} already", image.name)));
        }
        let mut image = image.clone();
        // A host reports on bytes, and only when they come or go. It says nothing of a second image with bytes that it has.
        let is_there = self.quorum().level >= crate::level::V2 && self.has_bytes_of(node, &image);
        image.replicas.insert(node, if is_there { ReplicaState::Good } else { ReplicaState::Wanted });
        self.put_image(image);
        self.renumber_node(node);
        if is_there {
            self.renumber_fetchers(id);
            self.drop_backups_beside(m, id);
        }
        Ok(Reply::Done)
    }
}

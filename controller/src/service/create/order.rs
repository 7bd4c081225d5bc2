//! Turns a request for a machine into its command. All its wrong names are refused at once.

use api::{error::ApiError, proto, seed};
use model::{
    Command, DataDisk, DiskLimit, Image, ImageId, NetworkId, NewNic, Recovery, SecurityGroup, Sizing, State, TenantId,
    VmCommand, VmExtras, VmSpec, level,
};

use super::defaults;
use crate::{
    core::caller::Caller,
    service::{cdrom, hardware, launch, nic, resolve, ssh_key, vm, volume},
};

const MIB: u64 = 1 << 20;

pub(super) struct Order {
    pub tenant: TenantId,
    /// The tenant has no network yet, and the command names none that exists.
    pub lacks_network: bool,
    command: Command,
}

/// A request, and the refusals of its fields so far.
struct Reading<'a> {
    state: &'a State,
    caller: &'a Caller,
    tenant: TenantId,
    asked: &'a proto::CreateVmRequest,
    refusals: Vec<ApiError>,
}

impl Order {
    pub fn of(
        state: &State,
        caller: &Caller,
        asked: &proto::CreateVmRequest,
        password_hash: &str,
        count: Option<u32>,
    ) -> Result<Self, ApiError> {
        let (ssh_keys, user_data) = (ssh_key::of_new_vm(state, caller, asked)?, seed::user_data(&asked.user_data)?);
        let (flavor, hardware) = (api::former::flavor(asked).map_err(|error| error.about("template"))?, choice(asked)?);
        let tenant = resolve::tenant(state, caller, &asked.tenant)?.id;
        let mut reading = Reading { state, caller, tenant, asked, refusals: Vec::new() };
        let image = reading.image();
        let cdroms: Vec<&Image> = asked.cdroms.iter().filter_map(|name| reading.usable("cdroms", name)).collect();
        // A request that names flavor and network takes nothing from its backup, as in releases that demanded both.
        let leaves_out = flavor.is_empty() || names_no_network(asked);
        let spec = image.filter(|image| image.tenant == tenant && leaves_out).and_then(|image| state.spec_for(image));
        let least = defaults::least_size(image.or(cdroms.first().copied()), hardware.kind);
        let (flavor, size) = reading.size(flavor, least, spec.as_ref());
        let launch = reading.note(launch::of_new_vm(state, caller, asked)).unwrap_or_default();
        let home = launch.subnet.and_then(|id| state.subnets().get(&id)).map(|subnet| subnet.network);
        let (nics, groups) = (reading.nics(spec.as_ref(), home), reading.groups(spec.as_ref()));
        let (disks, disk_images) = reading.data_disks();
        let storage = reading.note(volume::of_new_vm(state, caller, asked)).unwrap_or_default();
        reading.end()?;
        let remembered = spec.as_ref().filter(|_| asked.node_label.is_empty());
        let extras = Box::new(VmExtras {
            disks,
            affinity_group: asked.affinity_group.clone(),
            node_label: remembered.map_or(&asked.node_label, |spec| &spec.node_label).clone(),
            hardware,
            disk_limit: DiskLimit { operations: asked.disk_iops, bytes: asked.disk_bandwidth_bytes },
            storage,
            peripherals: state.knows(level::EVERYDAY),
            cdroms: cdroms.iter().map(|image| image.id).collect(),
            boot_order: cdrom::boot_order(&asked.boot_order)?,
            size,
            disk_images,
            launch,
        });
        let (image, lacks_network) = (image.map_or(ImageId::NONE, |image| image.id), nics.is_empty());
        let command = Command::Vm(VmCommand::Create {
            groups,
            tenant,
            name: asked.name.clone(),
            image,
            flavor,
            nics: if lacks_network { vec![NetworkId::default().into()] } else { nics },
            ssh_keys,
            user_data,
            password_hash: password_hash.into(),
            anti_affinity_group: asked.anti_affinity_group.clone(),
            count,
            recovery: match asked.recovery.as_str() {
                "" if asked.disposable => Recovery::Available,
                "" => spec.map_or_else(|| state.default_recovery(image, &extras), |spec| spec.recovery),
                text => text.parse().map_err(|why| ApiError::invalid(why).about("recovery"))?,
            },
            extras,
            disposable: asked.disposable,
            priority: vm::priority(asked.priority)?,
        });
        command.check()?;
        Ok(Self { tenant, lacks_network, command })
    }

    pub fn command(self) -> Result<Command, ApiError> {
        match self.lacks_network {
            true => Err(ApiError::new("unavailable", "the tenant's only network was deleted just now: ask again")),
            false => Ok(self.command),
        }
    }
}

pub(super) fn names_no_network(asked: &proto::CreateVmRequest) -> bool {
    asked.network.is_empty() && asked.nics.is_empty() && asked.subnet.is_empty()
}

fn choice(asked: &proto::CreateVmRequest) -> Result<model::HardwareChoice, ApiError> {
    hardware::choice([&asked.cpu_model, &asked.machine_type, &asked.hardware, &asked.firmware])
}

impl<'a> Reading<'a> {
    fn note<T>(&mut self, found: Result<T, ApiError>) -> Option<T> {
        found.map_err(|refusal| self.refusals.push(refusal)).ok()
    }

    /// Joins the refusals. Code and field are those of the first.
    fn end(self) -> Result<(), ApiError> {
        let mut sentences: Vec<&str> = self.refusals.iter().map(|refusal| &*refusal.message).collect();
        sentences.dedup();
        let Some(first) = self.refusals.first() else { return Ok(()) };
        Err(ApiError { message: ApiError::invalid(sentences.join("; ")).message, ..first.clone() })
    }

    fn usable(&mut self, field: &str, name: &str) -> Option<&'a Image> {
        let found = resolve::usable_image(self.state, self.caller, &self.asked.tenant, name);
        self.note(found.map_err(|refusal| if field == "image" { refusal } else { refusal.about(field) }))
    }

    /// Returns `None` for a blank disk.
    fn image(&mut self) -> Option<&'a Image> {
        match self.asked.image.as_str() {
            "" if !self.asked.cdroms.is_empty() => None,
            "" => self.note(defaults::image(self.state, self.tenant)),
            name => self.usable("image", name),
        }
    }

    fn size(&mut self, named: &str, least: model::Capacity, spec: Option<&VmSpec>) -> (String, Sizing) {
        let (state, asked) = (self.state, self.asked);
        let [vcpus, memory_bytes, disk_bytes] =
            [asked.vcpus, asked.memory_bytes, asked.disk_bytes].map(|it| (it > 0).then_some(it));
        let own = Sizing { vcpus, memory_bytes, disk_bytes };
        if let Some(spec) = spec.filter(|_| named.is_empty()) {
            let (flavor, had) = state.sized_like(&spec.flavor, spec.size);
            let (vcpus, memory_bytes) = (vcpus.or(had.vcpus), memory_bytes.or(had.memory_bytes));
            return (flavor, Sizing { vcpus, memory_bytes, disk_bytes: disk_bytes.or(had.disk_bytes) });
        }
        let flavor = match named {
            "" => defaults::flavor(state, least, own),
            name => self.note(resolve::flavor(state, name)),
        };
        let Some(flavor) = flavor else {
            if named.is_empty() && (vcpus.is_none() || memory_bytes.is_none()) {
                let why =
                    "flavor is missing, and the cloud has none: an operator makes one with 'trefoil flavor create'";
                self.refusals.push(ApiError::invalid(why).about("flavor"));
            }
            return (String::new(), own);
        };
        let vcpus = vcpus.filter(|it| *it != flavor.size.vcpus);
        (
            flavor.name.clone(),
            Sizing { vcpus, memory_bytes: memory_bytes.filter(|it| *it != flavor.size.memory_bytes), disk_bytes },
        )
    }

    /// Returns no card if the tenant has no network. `home` is the network of the request's subnet.
    fn nics(&mut self, spec: Option<&VmSpec>, home: Option<NetworkId>) -> Vec<NewNic> {
        let (state, caller, asked) = (self.state, self.caller, self.asked);
        let first =
            (!asked.network.is_empty()).then(|| proto::NewNic { network: asked.network.clone(), ..Default::default() });
        let named: Vec<&proto::NewNic> = first.iter().chain(&asked.nics).collect();
        match spec {
            _ if !named.is_empty() => {
                named.into_iter().filter_map(|nic| self.note(nic::new_nic(state, caller, &asked.tenant, nic))).collect()
            }
            _ if !asked.subnet.is_empty() => home.into_iter().map(Into::into).collect(),
            Some(spec) => {
                let card = |had: &model::SpecNic| {
                    let found = resolve::owned::<model::Network>(state, caller, &asked.tenant, &had.network);
                    let network = self.note(found.map_err(|refusal| remembered(refusal, "network")))?.id;
                    Some(NewNic { network, ip: None, rates: had.rates })
                };
                spec.nics.iter().filter_map(card).collect()
            }
            None => {
                self.note(defaults::network(state, self.tenant)).flatten().map(|it| it.id.into()).into_iter().collect()
            }
        }
    }

    fn groups(&mut self, spec: Option<&VmSpec>) -> Vec<model::SecurityGroupId> {
        let (state, caller, asked) = (self.state, self.caller, self.asked);
        let spec = spec.filter(|_| asked.security_groups.is_empty());
        let group = |name: &String| {
            let found = resolve::id::<SecurityGroup>(state, caller, &asked.tenant, name);
            self.note(
                found.map_err(|refusal| if spec.is_some() { remembered(refusal, "security_groups") } else { refusal }),
            )
        };
        spec.map_or(&asked.security_groups, |spec| &spec.groups).iter().filter_map(group).collect()
    }

    fn data_disks(&mut self) -> (Vec<DataDisk>, Vec<(String, ImageId)>) {
        let (mut disks, mut images) = (Vec::new(), Vec::new());
        for disk in &self.asked.data_disks {
            let image = (!disk.image.is_empty()).then(|| self.usable("data_disks", &disk.image)).flatten();
            let of_image =
                image.filter(|_| disk.size_bytes == 0).map(|image| image.virtual_bytes.next_multiple_of(MIB));
            disks.push(DataDisk { name: disk.name.clone(), bytes: of_image.unwrap_or(disk.size_bytes) });
            images.extend(image.map(|image| (disk.name.clone(), image.id)));
        }
        (disks, images)
    }
}

/// Says that a wrong name comes from the backup, and not from the request.
fn remembered(refusal: ApiError, field: &str) -> ApiError {
    ApiError::new(&refusal.code, format!("{refusal}, but the backup's machine had it: name another")).about(field)
}

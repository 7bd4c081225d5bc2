//! Turns a request with `import` into one for a VM that boots from another hypervisor's files (ADR 0164), or tells why it cannot.

use std::{
    iter,
    path::Path,
    time::{Duration, Instant},
};

use api::{
    descriptor::{Descriptor, MAX_CARDS, MAX_DISKS, MAX_NAME_BYTES, MAX_NOTES_CHARS, Origin, plain_name},
    error::{ApiError, ErrorCode},
    proto::{self, CreateVmRequest, ImportCheck, ImportSource},
    size_text,
};
use model::{Flavor, State, StoragePoolId, VmImport, path_in_export, setting};

use super::order::Order;
use crate::{
    core::{caller::Caller, transfer},
    service::{Service, call::Call, resolve, view},
};
use files::{Export, Read};

mod files;

const MIB: u64 = 1 << 20;
/// A page of checks ends after this time, well before a client tries another controller.
const PAGE_TIME: Duration = Duration::from_millis(1500);

/// A request that is filled in from its original.
pub(super) struct Import {
    pub request: CreateVmRequest,
    pub files: VmImport,
    pub notes: String,
    pub check: ImportCheck,
}

impl Service {
    /// Reads the original that the request names. Refuses it if anything stands in the way.
    pub(super) async fn read_import(&self, caller: &Caller, asked: &CreateVmRequest) -> Result<Import, ApiError> {
        let (export, path) = self.export_of(caller, asked).await?;
        let read = export.read_vm(&path, &source_of(asked).descriptor).await?;
        let import = self.core.replica.read(|state| fill(state, caller, asked, export.pool, read))?;
        let ImportCheck { source, obstacles, last_steps, .. } = &import.check;
        match [&obstacles[..], &last_steps[..]].concat().join(". Also, ") {
            why if why.is_empty() => Ok(import),
            why => Err(ErrorCode::Precondition.error(format!("{source} cannot be imported: {why}")).about(SOURCE)),
        }
    }

    /// Checks one VM, or a page of those in a folder and in the folders in it.
    pub(in crate::service) async fn import_check(
        &self,
        call: Call<CreateVmRequest>,
    ) -> Result<proto::ImportChecks, ApiError> {
        let (began, ImportSource { descriptor, after, .. }) = (Instant::now(), source_of(&call.body));
        let ((export, path), mut page) =
            (self.export_of(&call.caller, &call.body).await?, proto::ImportChecks::default());
        let Some(entries) = export.entries(&path).await?.filter(|_| descriptor.is_empty()) else {
            page.vms.push(self.checked(&call, export.pool, export.read_vm(&path, &descriptor).await?).await?);
            return Ok(page);
        };
        // Paths are compared by their names, so that those in a folder follow it at once.
        let after = Path::new(&after);
        for entry in entries.iter().filter(|it| Path::new(it) > after || after.starts_with(it)) {
            let inside = export.entries(entry).await?.unwrap_or_default();
            for path in iter::once(entry).chain(&inside).filter(|it| Path::new(it) > after) {
                if let Some(read) = export.read_found(path).await? {
                    page.vms.push(self.checked(&call, export.pool, read).await?);
                }
                if began.elapsed() > PAGE_TIME {
                    return Ok(proto::ImportChecks { next: path.clone(), ..page });
                }
            }
        }
        Ok(page)
    }

    /// Adds what the quorum would refuse.
    async fn checked(
        &self,
        call: &Call<CreateVmRequest>,
        pool: StoragePoolId,
        read: Read,
    ) -> Result<ImportCheck, ApiError> {
        let (mut check, command) = self.core.replica.read(|state| {
            let import = fill(state, &call.caller, &call.body, pool, read)?;
            let order = Order::of(state, &call.caller, &import.request, Some(&import), "", None);
            Ok::<_, ApiError>((
                import.check,
                order.and_then(|it| (!it.lacks_network).then(|| it.command()).transpose()),
            ))
        })?;
        if check.obstacles.is_empty() {
            let refusal = match command {
                Ok(Some(command)) => self.core.dry_run(vec![(call.caller.actor(), command)]).await.err(),
                other => other.err(),
            };
            check.obstacles.extend(refusal.map(|it| it.message));
        }
        Ok(check)
    }

    async fn export_of(&self, caller: &Caller, asked: &CreateVmRequest) -> Result<(Export, String), ApiError> {
        caller.must_be_operator()?;
        let source = source_of(asked).source;
        let unfit = |why: &str| ApiError::invalid(format!("{:?} {why}", source.trim())).about(SOURCE);
        let look = |state: &State| {
            let (pool, path) =
                source.trim().split_once(':').ok_or_else(|| unfit("is not POOL:PATH, such as nas:shop/shop.vmx"))?;
            let path = path_in_export(path).map_err(unfit)?;
            let pool = resolve::pool(state, pool).map_err(|refusal| refusal.about(SOURCE))?;
            pool.export.as_ref().ok_or_else(|| unfit("is not in a storage pool on NFS"))?;
            let none =
                || ErrorCode::Precondition.error(format!("no host that is up can use storage pool {}", pool.name));
            let node = view::usable_nodes(state, pool.id).next().cloned().ok_or_else(none)?;
            Ok::<_, ApiError>((pool, node, path))
        };
        let (pool, node, path) = self.core.read(false.into(), look).await?.0?;
        Ok((Export { host: transfer::node(&self.core, &(&node).into())?, pool: pool.id, name: pool.name }, path))
    }
}

const SOURCE: &str = "import.source";

fn source_of(asked: &CreateVmRequest) -> ImportSource {
    asked.import.clone().unwrap_or_default()
}

/// Gives the request what it leaves out, as the original has it.
fn fill(
    state: &State,
    caller: &Caller,
    asked: &CreateVmRequest,
    pool: StoragePoolId,
    Read { vm, mut disks, mut check, stem }: Read,
) -> Result<Import, ApiError> {
    let (source, mut request) = (source_of(asked), asked.clone());
    if !(asked.image.is_empty() && asked.like.is_empty() && asked.record.is_empty()) {
        return Err(ApiError::must_be("image", "given", "left out for an import"));
    }
    resolve::tenant(state, caller, &asked.tenant)?;
    let target = resolve::given(&asked.storage_pool, |name| resolve::pool(state, name))?.map(|it| it.id);
    // On a host's own disk the VM would no longer outlast its host.
    let target = target.or(Some(state.cluster().storage_pool).filter(|it| it.is_shared())).unwrap_or(pool);
    request.storage_pool = state.pool_name(pool);
    if request.name.is_empty() {
        request.name = [&vm.name, &stem].iter().find_map(|it| plain_name(it, "", MAX_NAME_BYTES)).unwrap_or_default();
    }
    check.name.clone_from(&request.name);
    check.obstacles.extend(vm.obstacles.iter().cloned());
    if vm.origin != Origin::Vmware && !source.source_is_off {
        check.last_steps.push("nothing shows whether it runs; shut it down, and state that it is off".into());
    }
    match (source.boot_disk as usize).saturating_sub(1) {
        _ if vm.disks.len() + asked.data_disks.len() > MAX_DISKS => {
            check.obstacles.push(format!("it has {} disks, and a VM has at most {MAX_DISKS}", vm.disks.len()));
        }
        _ if !check.obstacles.is_empty() => {}
        _ if disks.is_empty() => check.obstacles.push("it has no disk".into()),
        boots if boots < disks.len() => disks[..=boots].rotate_right(1),
        boots => check.obstacles.push(format!("it has {} disks, so disk {} cannot boot", disks.len(), boots + 1)),
    }
    if vm.machines > 0 {
        size(state, &vm, &mut request, &mut check);
        hardware(&vm, &mut request, &mut check);
    }
    for (number, (file, bytes)) in (1..).zip(&disks) {
        let (name, size_bytes) = (format!("disk{number}"), bytes.div_ceil(MIB).saturating_mul(MIB));
        let role = if number == 1 { "the root disk" } else { &name };
        check.comes_along.push(format!("{role}, {}, from {}", size_text(size_bytes), file.path));
        match number {
            1 if (1..size_bytes).contains(&request.disk_bytes) => {
                check.obstacles.push(format!("its root disk has {}, and cannot shrink", size_text(size_bytes)));
            }
            1 => request.disk_bytes = request.disk_bytes.max(size_bytes),
            _ => request.data_disks.insert(number - 2, proto::DataDisk { name, size_bytes, image: String::new() }),
        }
    }
    nics(state, caller, &vm, &mut request, &mut check)?;
    let (notes, is_cut) = vm.notes_label();
    check.comes_along.extend((!notes.is_empty()).then(|| "its notes, as the label notes".into()));
    let cut = is_cut.then(|| format!("its notes after {MAX_NOTES_CHARS} characters"));
    check.left_out.extend(vm.left_out.iter().cloned().chain(cut).map(|what| format!("it is imported without {what}")));
    let files = VmImport { files: disks.into_iter().map(|(file, _)| file).collect(), target };
    Ok(Import { request, files, notes, check })
}

/// Keeps its CPUs and memory, or takes the cheapest flavor that has them if the cloud allows no other sizes.
fn size(state: &State, vm: &Descriptor, request: &mut CreateVmRequest, check: &mut ImportCheck) {
    if !request.flavor.is_empty() {
        return;
    }
    let or = |given, otherwise| if given == 0 { otherwise } else { given };
    let (vcpus, memory_bytes) = (or(request.vcpus, vm.vcpus), or(request.memory_bytes, vm.memory_bytes));
    let memory_bytes = memory_bytes.div_ceil(MIB).saturating_mul(MIB);
    if memory_bytes == 0 && vm.obstacles.is_empty() {
        check.obstacles.push("its descriptor has no known amount of memory; give one".into());
    }
    check.comes_along.push(format!("its size: {vcpus} vCPU, {} memory", size_text(memory_bytes)));
    let fits = |it: &&Flavor| it.size.vcpus >= vcpus && it.size.memory_bytes >= memory_bytes;
    let cheapest = state.flavors().values().filter(fits).min_by_key(|it| (it.weight_milli, it.size.memory_bytes));
    match cheapest.filter(|_| state.setting(setting::FREE_SIZES) == 0) {
        Some(flavor) => (request.flavor, request.vcpus, request.memory_bytes) = (flavor.name.clone(), 0, 0),
        None => (request.vcpus, request.memory_bytes) = (vcpus, memory_bytes),
    }
}

fn hardware(vm: &Descriptor, request: &mut CreateVmRequest, check: &mut ImportCheck) {
    let firmware = request.firmware.parse().ok().or(vm.firmware).unwrap_or_default();
    let kind = request.hardware.parse().unwrap_or(vm.hardware_for(firmware));
    for (field, value) in [(&mut request.firmware, firmware.to_string()), (&mut request.hardware, kind.to_string())] {
        if field.is_empty() {
            *field = value;
        }
    }
    vm.keep_card_model(request, kind);
    check.comes_along.push(format!("the firmware {firmware}, on the hardware {kind}"));
    check.left_out.extend(vm.differences(kind, firmware).iter().map(|what| format!("it {what}")));
}

/// A NIC whose network is unknown is an obstacle: in any other, the guest would not be reached at its address.
fn nics(
    state: &State,
    caller: &Caller,
    vm: &Descriptor,
    request: &mut CreateVmRequest,
    check: &mut ImportCheck,
) -> Result<(), ApiError> {
    let source = source_of(request);
    let lines = source.network_map.iter().flat_map(|it| it.lines()).filter(|it| !it.trim().is_empty());
    let malformed = |line| ApiError::must_be("import.network_map", line, "THEIRS=OURS, such as 'VM Network=office'");
    let map: Vec<_> = lines.map(|it| it.rsplit_once('=').ok_or_else(|| malformed(it))).collect::<Result<_, _>>()?;
    if !request.network.is_empty() {
        let network = std::mem::take(&mut request.network);
        request.nics.insert(0, proto::NewNic { network, ..Default::default() });
    }
    if request.nics.is_empty() && request.subnet.is_empty() {
        if vm.cards.len() > MAX_CARDS {
            check
                .obstacles
                .push(format!("it has {} NICs, and a VM has at most {MAX_CARDS}; name its networks", vm.cards.len()));
        }
        for theirs in &vm.cards {
            let mapped = map.iter().find(|(name, _)| name.trim().eq_ignore_ascii_case(theirs));
            if mapped.is_none() && !map.is_empty() {
                check.left_out.push(format!("no mapping names {theirs:?}, so its NIC goes by that name"));
            }
            let network = mapped.map(|(_, ours)| ours.trim().into()).or_else(|| plain_name(theirs, "", MAX_NAME_BYTES));
            let network = network.unwrap_or_else(|| "imported".into());
            let why =
                format!("the tenant has no network {network} for its NIC in {theirs:?}; create that, or map another");
            if resolve::network_id(state, caller, &request.tenant, &network).is_err() && !check.obstacles.contains(&why)
            {
                check.obstacles.push(why);
            }
            request.nics.push(proto::NewNic { network, ..Default::default() });
        }
    }
    let lacking = vm.cards.iter().skip(request.nics.len().max(1));
    check.left_out.extend(lacking.map(|theirs| format!("it is imported without its NIC in {theirs:?}")));
    if !source.new_macs {
        vm.keep_macs(request);
    }
    let described = |nic: &proto::NewNic| {
        let mac = if nic.mac.is_empty() { "a new MAC address" } else { &nic.mac };
        format!("a NIC in {}, with {mac}", if nic.network.is_empty() { "the default network" } else { &nic.network })
    };
    check.comes_along.extend(request.nics.iter().map(described));
    check.macs = request.nics.iter().map(|nic| nic.mac.clone()).filter(|mac| !mac.is_empty()).collect();
    Ok(())
}

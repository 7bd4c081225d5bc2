//! Virtual hardware and disk limits of machines, and the settings whose values are names.

use api::{error::ApiError, proto};
use model::{
    CloudCommand, Command, Hardware, HardwareChoice, Noun, Rebalance, State, StoragePool, StoragePoolCommand, TenantId,
    Vm, VmCommand,
    setting::{CPU_MODEL, DEFAULT_FLAVOR, DEFAULT_IMAGE, MACHINE_TYPE, REBALANCE, STORAGE_POOL},
};

use crate::{
    core::caller::Caller,
    service::{Service, call::Call, resolve, view},
};

impl Service {
    pub(in crate::service) async fn text_setting_set(
        &self,
        call: Call<proto::TextSetting>,
    ) -> Result<proto::TextSetting, ApiError> {
        let make = |state: &State, caller: &Caller, body: &proto::TextSetting| {
            caller.must_be_operator()?;
            let value = body.value.clone();
            let chosen = if value == Hardware::AUTO { "" } else { &body.value };
            let choice = match body.name.as_str() {
                STORAGE_POOL => {
                    let pool = resolve::pool(state, &value).map_err(|error| error.about("value"))?.id;
                    return Ok(Command::StoragePool(StoragePoolCommand::SetDefault { pool }));
                }
                REBALANCE => {
                    let mode = Rebalance::ALL.into_iter().find(|it| it.word() == value);
                    let mode = mode.ok_or_else(|| ApiError::must_be("value", &value, "off, advise or auto"))?;
                    return Ok(Command::Upkeep(model::UpkeepCommand::SetRebalance { mode }));
                }
                model::AWS_REGION => return Ok(Command::Cloud(CloudCommand::SetRegion { name: chosen.into() })),
                DEFAULT_FLAVOR => {
                    let name = resolve::given(chosen, |name| Ok(resolve::flavor(state, name)?.name.clone()));
                    let name = name.map_err(|error| error.about("value"))?.unwrap_or_default();
                    return Ok(Command::Cloud(CloudCommand::SetDefaultFlavor { name }));
                }
                DEFAULT_IMAGE => {
                    let image = resolve::given(chosen, |name| Ok(image_of_anybody(state, caller, name)?.id));
                    return Ok(Command::Cloud(CloudCommand::SetDefaultImage {
                        image: image.map_err(|error| error.about("value"))?,
                    }));
                }
                _ if value.is_empty() => {
                    return Err(ApiError::invalid("value is '', but must be a name, or auto").about("value"));
                }
                CPU_MODEL => HardwareChoice { cpu_model: value, ..HardwareChoice::default() },
                MACHINE_TYPE => HardwareChoice { machine_type: value, ..HardwareChoice::default() },
                other => return Err(resolve::missing(Noun::Setting, other)),
            };
            Ok(Command::Cloud(CloudCommand::SetHardware { choice }))
        };
        let (_, index, _) = self.change("SetTextSetting", &call, make).await?;
        self.core.applied(index).await?;
        let known = self.core.replica.read(settings).into_iter().find(|setting| setting.name == call.body.name);
        Ok(known.unwrap_or_default())
    }
}

/// Finds an image for a call that has no tenant: by its id, as `OWNER/NAME`, or by a name that only one tenant has.
fn image_of_anybody<'a>(state: &'a State, caller: &Caller, name: &str) -> Result<&'a model::Image, ApiError> {
    let mut owners = state.tenants().values().filter(|tenant| state.named::<model::Image>(tenant.id, name).is_some());
    match (owners.next(), owners.next()) {
        (Some(only), None) => resolve::usable_image(state, caller, &only.name, name),
        (Some(one), Some(_)) => {
            Err(ApiError::invalid(format!("value is '{name}', but must name its owner too, as {}/{name}", one.name))
                .about("value"))
        }
        (None, _) => resolve::usable_image(state, caller, "", name).map_err(|_| {
            let all = state.images().values().filter(|image| image.is_listed() && image.backup.is_none());
            resolve::unknown(Noun::Image, name, all.map(|image| view::image_name(state, image.id, TenantId::default())))
        }),
    }
}

pub(in crate::service) fn settings(state: &State) -> Vec<proto::TextSetting> {
    let image = state.cluster().default_image.map(|id| view::image_name(state, id, TenantId::default()));
    let HardwareChoice { cpu_model, machine_type, .. } = &state.cluster().hardware;
    let shown = |name: &str, value: &str, about: &str| proto::TextSetting {
        name: name.into(),
        value: if value.is_empty() { Hardware::AUTO } else { value }.into(),
        default_value: Hardware::AUTO.into(),
        about: about.into(),
    };
    let newest = "auto: the newest that all nodes of a hypervisor and CPU vendor offer";
    vec![
        shown(
            CPU_MODEL,
            cpu_model,
            &format!("the CPU model of new machines, host-model or host-passthrough; {newest}"),
        ),
        shown(MACHINE_TYPE, machine_type, &format!("QEMU's machine type of new machines; {newest}")),
        proto::TextSetting {
            name: STORAGE_POOL.into(),
            value: state.pool_name(state.cluster().storage_pool),
            default_value: StoragePool::LOCAL_NAME.into(),
            about: "the storage pool of new volumes, and of the root disks of new machines".into(),
        },
        shown(
            DEFAULT_FLAVOR,
            &state.cluster().default_flavor,
            "the flavor of machines whose owners name none; auto: normal",
        ),
        shown(
            DEFAULT_IMAGE,
            &image.unwrap_or_default(),
            "the image of machines whose owners name none and may use it; auto: their only one",
        ),
        proto::TextSetting {
            name: model::AWS_REGION.into(),
            value: state.region().into(),
            default_value: model::USUAL_REGION.into(),
            about: "the region that clients of the EC2-compatible endpoint must name".into(),
        },
        proto::TextSetting {
            name: REBALANCE.into(),
            value: state.cluster().rebalance.word().into(),
            default_value: Rebalance::default().word().into(),
            about: "whether load moves machines off a crowded node: off, advise or auto".into(),
        },
    ]
}

pub(in crate::service) fn set(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmHardwareRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::id::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let choice = choice(body)?;
    Ok(Command::Vm(VmCommand::SetHardware { vm, choice }))
}

pub(in crate::service) fn choice(asked: &proto::SetVmHardwareRequest) -> Result<HardwareChoice, ApiError> {
    let virtio_cards = resolve::given(&asked.cards, |text| match text {
        "virtio" | "e1000e" => Ok(text == "virtio"),
        _ => Err(ApiError::must_be("cards", text, "virtio or e1000e")),
    })?;
    let zone = |typed: &str| crate::service::storage::zone::named(typed).map_err(|error| error.about("time_zone"));
    let devices = asked.devices.iter().filter(|it| *it != "none").filter_map(|it| word("devices", it).transpose());
    Ok(HardwareChoice {
        cpu_model: asked.cpu_model.clone(),
        machine_type: asked.machine_type.clone(),
        kind: word("hardware", &asked.hardware)?,
        firmware: word("firmware", &asked.firmware)?,
        virtio_cards,
        secure_boot: word("secure_boot", &asked.secure_boot)?,
        time_zone: resolve::given(&asked.time_zone, zone)?.map(|zone| zone.name).unwrap_or_default(),
        devices: (!asked.devices.is_empty()).then(|| devices.collect()).transpose()?,
    })
}

pub(in crate::service) fn cards_text(are_virtio: bool) -> String {
    if are_virtio { "virtio" } else { "e1000e" }.into()
}

/// Reads a kind of hardware or a firmware, which may be left empty.
pub(in crate::service) fn word<T: std::str::FromStr<Err = String>>(
    field: &str,
    text: &str,
) -> Result<Option<T>, ApiError> {
    resolve::given(text, |text| text.parse().map_err(|why| ApiError::invalid(why).about(field)))
}

pub(in crate::service) fn limit_disks(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmDiskLimitRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::id::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let (operations, bytes, enforced) = (body.disk_iops, body.disk_bandwidth_bytes, body.enforce);
    Ok(Command::Vm(VmCommand::SetDiskLimit { vm, operations, bytes, enforced }))
}

//! Virtual hardware and disk limits of machines, and the settings whose values are names.

use api::{error::ApiError, proto};
use model::{
    CloudCommand, Command, Hardware, HardwareChoice, Noun, State, StoragePool, StoragePoolCommand, Vm, VmCommand,
    setting::{CPU_MODEL, MACHINE_TYPE, STORAGE_POOL},
};

use super::{Service, call::Call, resolve};
use crate::core::caller::Caller;

impl Service {
    pub(super) async fn text_setting_set(
        &self,
        call: Call<proto::TextSetting>,
    ) -> Result<proto::TextSetting, ApiError> {
        let make = |state: &State, caller: &Caller, body: &proto::TextSetting| {
            caller.must_be_operator()?;
            let value = body.value.clone();
            let choice = match body.name.as_str() {
                STORAGE_POOL => {
                    let pool = resolve::pool(state, &value).map_err(|error| error.about("value"))?.id;
                    return Ok(Command::StoragePool(StoragePoolCommand::SetDefault { pool }));
                }
                _ if value.is_empty() => return Err(ApiError::invalid("value is '', but must be a name, or auto")),
                CPU_MODEL => HardwareChoice { cpu_model: value, ..HardwareChoice::default() },
                MACHINE_TYPE => HardwareChoice { machine_type: value, ..HardwareChoice::default() },
                other => return Err(resolve::missing(Noun::Setting, other)),
            };
            Ok(Command::Cloud(CloudCommand::SetHardware { choice }))
        };
        self.change("SetTextSetting", &call, make).await?;
        let known = self.core.replica.read(settings).into_iter().find(|setting| setting.name == call.body.name);
        Ok(proto::TextSetting { value: call.body.value, ..known.unwrap_or_default() })
    }
}

pub(super) fn settings(state: &State) -> Vec<proto::TextSetting> {
    let HardwareChoice { cpu_model, machine_type } = &state.cluster().hardware;
    let shown = |name: &str, value: &str, about: &str| proto::TextSetting {
        name: name.into(),
        value: if value.is_empty() { Hardware::AUTO } else { value }.into(),
        default_value: Hardware::AUTO.into(),
        about: format!("{about}; auto: the newest that all nodes of a hypervisor and CPU vendor offer"),
    };
    vec![
        shown(CPU_MODEL, cpu_model, "the CPU model of new machines, host-model or host-passthrough"),
        shown(MACHINE_TYPE, machine_type, "QEMU's machine type of new machines"),
        proto::TextSetting {
            name: STORAGE_POOL.into(),
            value: state.pool_name(state.cluster().storage_pool),
            default_value: StoragePool::LOCAL_NAME.into(),
            about: "the storage pool of new volumes, and of the root disks of new machines".into(),
        },
    ]
}

pub(super) fn set(state: &State, caller: &Caller, body: &proto::SetVmHardwareRequest) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?.id;
    let choice = HardwareChoice { cpu_model: body.cpu_model.clone(), machine_type: body.machine_type.clone() };
    Ok(Command::Vm(VmCommand::SetHardware { vm, choice }))
}

pub(super) fn limit_disks(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmDiskLimitRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?.id;
    let (operations, bytes, enforced) = (body.disk_iops, body.disk_bandwidth_bytes, body.enforce);
    Ok(Command::Vm(VmCommand::SetDiskLimit { vm, operations, bytes, enforced }))
}

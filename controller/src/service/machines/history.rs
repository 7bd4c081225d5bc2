//! The history of one machine: each change as a difference, with who made it.

use api::{error::ApiError, proto};
use model::{
    Actor, Noun, State, Vm, VmId, format,
    history::{Undo, VMS},
};
use storage::{failure::StorageError, state::Frozen};

use crate::{
    core::{
        Core, Freshness,
        history::{self, damaged},
    },
    service::{Service, call::Call, resolve, view},
};

/// Limits the reply to what one message carries well.
const MAX_CHANGES: usize = 1000;

impl Service {
    pub(in crate::service) async fn vm_history(
        &self,
        call: Call<proto::VmRef>,
    ) -> Result<proto::ListAuditReply, ApiError> {
        let Call { caller, body, .. } = call;
        let look = |state: &State| match body.vm.parse::<VmId>() {
            Ok(id) if body.tenant.is_empty() => Ok((Some(id), caller.role.tenant())),
            Ok(id) => Ok((Some(id), Some(resolve::customer(state, &caller, &body.tenant)?.0))),
            Err(()) => resolve::customer(state, &caller, &body.tenant)
                .map(|(tenant, _)| (state.named::<Vm>(tenant, &body.vm).map(|vm| vm.id), Some(tenant))),
        };
        let (found, at) = self.core.read(Freshness::Linearizable, look).await?;
        let (id, tenant) = found?;
        history::pace(&self.core, &caller)?;
        let read = move |core: &Core| {
            let is_seen = |vm: &Vm| tenant.is_none_or(|tenant| vm.tenant == tenant);
            core.replica.tables().frozen(|frozen| {
                let fits = |vm: &Vm| is_seen(vm) && id.map_or(vm.name == body.vm, |id| vm.id == id);
                let present = id.map_or(Ok(None), |id| present(frozen, id))?.filter(fits);
                let vm = match (present, id) {
                    (Some(vm), _) => Some(vm),
                    (None, Some(id)) => former(frozen.history_of_vm(&format::encode(&id)).map_err(damaged)?, fits)?,
                    (None, None) => former(frozen.history(), fits)?,
                };
                changes(core, frozen, &vm.ok_or_else(|| resolve::missing(Noun::Vm, &body.vm))?)
            })
        };
        Ok(proto::ListAuditReply { records: self.on_disk(&caller, at.index, read).await?, next: String::new() })
    }
}

fn present(frozen: &Frozen, id: VmId) -> Result<Option<Vm>, ApiError> {
    decoded(frozen.row(VMS, &format::encode(&id)).map_err(damaged)?.as_deref())
}

/// Finds the newest earlier version of a machine for which `fits` is true.
fn former(
    history: impl Iterator<Item = Result<Undo, StorageError>>,
    fits: impl Fn(&Vm) -> bool,
) -> Result<Option<Vm>, ApiError> {
    for undo in history {
        for (.., row) in undo.map_err(damaged)?.rows.iter().filter(|row| row.0 == VMS) {
            if let Some(vm) = decoded(row.as_deref())?.filter(&fits) {
                return Ok(Some(vm));
            }
        }
    }
    Ok(None)
}

fn changes(core: &Core, frozen: &Frozen, vm: &Vm) -> Result<Vec<proto::AuditRecord>, ApiError> {
    let (key, mut after, mut records) = (format::encode(&vm.id), present(frozen, vm.id)?, Vec::new());
    for undo in frozen.history_of_vm(&key).map_err(damaged)? {
        let undo = undo.map_err(damaged)?;
        let Some((.., row)) = undo.rows.iter().find(|row| row.0 == VMS && row.1 == key) else { continue };
        let before = decoded(row.as_deref())?;
        let record =
            core.replica.read(|state| shown(state, vm, undo, state.vm_changes(before.as_ref(), after.as_ref())));
        records.extend(Some(record).filter(|record| !(record.changes.is_empty() && record.action.is_empty())));
        after = before;
        if after.is_none() || records.len() == MAX_CHANGES {
            break;
        }
    }
    Ok(records)
}

fn shown(state: &State, vm: &Vm, undo: Undo, changes: Vec<(String, String, String)>) -> proto::AuditRecord {
    proto::AuditRecord {
        index: undo.index,
        at_millis: undo.at.0,
        // A name in brackets cannot be confused with a user's name, which never has brackets.
        user: match undo.actor {
            Actor::User { name, .. } => name,
            Actor::Node(_) => "(host)".into(),
            Actor::System => "(controller)".into(),
        },
        request: undo.request.map(|id| id.to_string()).unwrap_or_default(),
        action: undo.action,
        tenant: view::tenant_name(state, vm.tenant),
        id: vm.id.to_string(),
        name: vm.name.clone(),
        changes: changes
            .into_iter()
            .map(|(field, before, after)| proto::AuditChange { field, before, after })
            .collect(),
        ..Default::default()
    }
}

fn decoded(row: Option<&[u8]>) -> Result<Option<Vm>, ApiError> {
    row.map(format::decode_known).transpose().map_err(damaged)
}

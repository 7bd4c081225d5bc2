//! Tenants, flavors, settings.

use std::ops::Bound;

use api::{error::ApiError, proto};
use model::{Capacity, CloudCommand, Command, FlavorCommand, Reply, State, TenantCommand, TenantId, setting};

use crate::{
    core::{Freshness, caller::Caller},
    service::{Service, call::Call, page, resolve, view},
};

impl Service {
    pub(in crate::service) async fn tenant_create(
        &self,
        call: Call<proto::CreateTenantRequest>,
    ) -> Result<proto::Tenant, ApiError> {
        let make = |_: &State, caller: &Caller, body: &proto::CreateTenantRequest| {
            caller.must_be_operator()?;
            let quota = view::quota_from(body.quota.unwrap_or(proto::Quota::USUAL));
            Ok(Command::Tenant(TenantCommand::Create { name: body.name.clone(), quota }))
        };
        let (_, index, reply) = self.change("CreateTenant", &call, make).await?;
        let Reply::Tenant(id) = reply else {
            return Err(ApiError::internal(format!("a tenant's command replied {reply:?}")));
        };
        self.tenant_shown(index, id).await
    }

    pub(in crate::service) async fn tenant_quota(
        &self,
        call: Call<proto::CreateTenantRequest>,
    ) -> Result<proto::Tenant, ApiError> {
        let make = |state: &State, caller: &Caller, body: &proto::CreateTenantRequest| {
            caller.must_be_operator()?;
            let tenant = resolve::tenant(state, caller, &body.name)?;
            let new =
                body.quota.ok_or_else(|| ApiError::invalid("quota is missing, but must be given").about("quota"))?;
            let (old, limit) = (tenant.quota, |path, new: u64, old| call.omitted.given(path, new).unwrap_or(old));
            let quota = view::quota_from(proto::Quota {
                vms: limit("quota.vms", new.vms, old.vms),
                vcpus: limit("quota.vcpus", new.vcpus, old.size.vcpus),
                memory_bytes: limit("quota.memory_bytes", new.memory_bytes, old.size.memory_bytes),
                disk_bytes: limit("quota.disk_bytes", new.disk_bytes, old.size.disk_bytes),
                networks: limit("quota.networks", new.networks, old.networks),
                image_bytes: limit("quota.image_bytes", new.image_bytes, old.image_bytes),
            });
            Ok(Command::Tenant(TenantCommand::SetQuota { tenant: tenant.id, quota }))
        };
        let (caller, index, _) = self.change("SetQuota", &call, make).await?;
        let body = call.body;
        let id = self.core.replica.read(|state| resolve::tenant(state, &caller, &body.name).map(|tenant| tenant.id))?;
        self.tenant_shown(index, id).await
    }

    async fn tenant_shown(&self, index: u64, id: TenantId) -> Result<proto::Tenant, ApiError> {
        self.core.applied(index).await?;
        let shown = self.core.replica.read(|state| state.tenants().get(&id).map(|tenant| view::tenant(state, tenant)));
        shown.ok_or_else(|| ApiError::not_found(format!("tenant '{id}' was deleted since")))
    }

    pub(in crate::service) async fn tenant_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListTenantsReply, ApiError> {
        let Call { caller, body, .. } = call;
        let limit = page::limit(body.limit)?;
        let after: TenantId = page::after(&body.after)?;
        let look = |state: &State| {
            let later = match caller.role.tenant() {
                None => (Bound::Excluded(after), Bound::Unbounded),
                Some(own) => (Bound::Included(own), Bound::Included(own)),
            };
            let rows = state.tenants().range(later).map(|(_, tenant)| tenant);
            let (rows, next) = page::cut(rows, |tenant| tenant.id > after, limit, |tenant| tenant.id.to_string());
            (rows.into_iter().map(|tenant| view::tenant(state, tenant)).collect::<Vec<_>>(), next)
        };
        let stale = body.consistency.unwrap_or_default().stale;
        let ((tenants, next), _) = self.core.read(stale.into(), look).await?;
        Ok(proto::ListTenantsReply { tenants, next })
    }

    pub(in crate::service) async fn flavor_create(&self, call: Call<proto::Flavor>) -> Result<proto::Flavor, ApiError> {
        let make = |_: &State, caller: &Caller, body: &proto::Flavor| {
            caller.must_be_operator()?;
            let unmeant = |why| ApiError::invalid(why).about("disk_bytes");
            api::quantity::plausible_size("disk_bytes", body.disk_bytes).map_err(unmeant)?;
            let size = Capacity { vcpus: body.vcpus, memory_bytes: body.memory_bytes, disk_bytes: body.disk_bytes };
            Ok(Command::Flavor(FlavorCommand::Create {
                name: body.name.clone(),
                size,
                weight_milli: body.weight_milli,
                disk_limit: body.disk_limit(),
            }))
        };
        self.change("CreateFlavor", &call, make).await?;
        Ok(call.body)
    }

    pub(in crate::service) async fn flavor_list(
        &self,
        _: Call<proto::ListRequest>,
    ) -> Result<proto::ListFlavorsReply, ApiError> {
        let now = crate::core::history::current().map_or_else(|| self.core.replica.now(), |past| past.state.now());
        let look = |state: &State| state.flavors().values().map(|row| view::flavor(state, row, now)).collect();
        let (flavors, _) = self.core.read(Freshness::Linearizable, look).await?;
        Ok(proto::ListFlavorsReply { flavors })
    }

    pub(in crate::service) async fn setting_set(&self, call: Call<proto::Setting>) -> Result<proto::Setting, ApiError> {
        let make = |_: &State, caller: &Caller, body: &proto::Setting| {
            caller.must_be_operator()?;
            Ok(Command::Cloud(CloudCommand::SetSetting { name: body.name.clone(), value: body.value }))
        };
        self.change("SetSetting", &call, make).await?;
        let body = call.body;
        let known = setting::find(&body.name).ok_or_else(|| ApiError::internal("a setting that was set is known"))?;
        Ok(shown_setting(known, body.value))
    }

    pub(in crate::service) async fn setting_list(
        &self,
        _: Call<proto::ListRequest>,
    ) -> Result<proto::ListSettingsReply, ApiError> {
        let look = |state: &State| proto::ListSettingsReply {
            settings: setting::SETTINGS.iter().map(|known| shown_setting(known, state.setting(known.name))).collect(),
            text_settings: crate::service::machines::hardware::settings(state),
        };
        Ok(self.core.read(Freshness::Linearizable, look).await?.0)
    }
}

fn shown_setting(known: &setting::Setting, value: u64) -> proto::Setting {
    proto::Setting {
        name: known.name.into(),
        value,
        default_value: known.default,
        min: known.min,
        max: known.max,
        about: known.about.into(),
    }
}

pub(in crate::service) fn delete_tenant(
    state: &State,
    caller: &Caller,
    body: &proto::NamedRef,
) -> Result<Command, ApiError> {
    caller.must_be_operator()?;
    if body.name.is_empty() {
        return Err(ApiError::invalid("name is '', but must be the tenant's").about("name"));
    }
    let tenant = resolve::tenant(state, caller, &body.name)?.id;
    Ok(Command::Tenant(TenantCommand::Delete { tenant }))
}

pub(in crate::service) fn delete_flavor(
    _: &State,
    caller: &Caller,
    body: &proto::NamedRef,
) -> Result<Command, ApiError> {
    caller.must_be_operator()?;
    Ok(Command::Flavor(FlavorCommand::Delete { name: body.name.clone() }))
}

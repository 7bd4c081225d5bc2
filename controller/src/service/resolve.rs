//! Resolves names that users type. An id in its printed form works too.

use api::error::ApiError;
use model::{Image, Node, Noun, Owned, Rejection, State, StoragePool, Tenant, TenantId, VolumeSnapshot};

use crate::core::caller::Caller;

pub(crate) fn missing(noun: Noun, name: &str) -> ApiError {
    Rejection::NotFound { noun, name: name.into() }.into()
}

/// Resolves a tenant's name. A tenant's user may leave it empty. An operator may do so only if there is exactly one tenant.
/// The tenants that `setup` and `doctor --guest` create do not count beside another.
pub(crate) fn tenant<'a>(state: &'a State, caller: &Caller, name: &str) -> Result<&'a Tenant, ApiError> {
    let named = || match name.parse() {
        Ok(id) => state.tenants().get(&id),
        Err(()) => state.tenant_named(name),
    };
    match (caller.role.tenant(), name) {
        (Some(own), "") => state.tenants().get(&own).ok_or_else(|| missing(Noun::Tenant, &own.to_string())),
        (Some(own), _) => named().filter(|tenant| tenant.id == own).ok_or_else(|| missing(Noun::Tenant, name)),
        (None, "") => {
            let is_ours = |tenant: &Tenant| tenant.name == "trefoil" || tenant.name.starts_with("trefoil-doctor-");
            let has_others = state.tenants().values().any(|tenant| !is_ours(tenant));
            let mut all = state.tenants().values().filter(|tenant| !(has_others && is_ours(tenant)));
            match (all.next(), all.next()) {
                (Some(only), None) => Ok(only),
                (None, _) => Err(ApiError::invalid("there is no tenant yet: make one with 'trefoil tenant create'")),
                _ => {
                    let count = state.tenants().len();
                    Err(ApiError::invalid(format!("there are {count} tenants: say which one is meant, with --tenant")))
                }
            }
        }
        (None, _) => named().ok_or_else(|| missing(Noun::Tenant, name)),
    }
}

/// Resolves the tenant of a bill. Operators can also name a deleted tenant, while no other tenant has its name.
pub(crate) fn customer(state: &State, caller: &Caller, name: &str) -> Result<(TenantId, String), ApiError> {
    let known = tenant(state, caller, name).map(|tenant| (tenant.id, tenant.name.clone()));
    let former = || state.former_tenant(name).filter(|_| caller.sees_all());
    known.or_else(|missing| former().map(|(id, name)| (id, name.to_owned())).ok_or(missing))
}

/// Finds a tenant's resource by its name in the tenant, or by its id. An id needs no tenant, but must be of the one that is named.
pub(crate) fn owned<'a, T: Owned>(
    state: &'a State,
    caller: &Caller,
    tenant_name: &str,
    name: &str,
) -> Result<&'a T, ApiError> {
    if name.is_empty() {
        return Err(ApiError::invalid(format!("{} is empty, but must be a name or an id", T::NOUN)));
    }
    let row = match name.parse() {
        Ok(id) => {
            let meant = (!tenant_name.is_empty()).then(|| tenant(state, caller, tenant_name)).transpose()?;
            let fits = |row: &&T| caller.role.sees(row.tenant()) && meant.is_none_or(|meant| meant.id == row.tenant());
            T::table(state).get(&id).filter(fits)
        }
        Err(()) => state.named(tenant(state, caller, tenant_name)?.id, name),
    };
    row.filter(|row| row.is_there()).ok_or_else(|| missing(T::NOUN, name))
}

/// Finds an image to read or to boot: the tenant's own, or a shared one by its id or as `OWNER/NAME`. A bare name never means
/// another tenant's image.
pub(crate) fn usable_image<'a>(
    state: &'a State,
    caller: &Caller,
    tenant_name: &str,
    name: &str,
) -> Result<&'a Image, ApiError> {
    let row = match (name.parse::<model::ImageId>(), name.split_once('/')) {
        (Ok(id), _) => state.images().get(&id),
        (_, Some((owner, name))) => state.tenant_named(owner).and_then(|owner| state.named(owner.id, name)),
        _ => return own_image(state, caller, tenant_name, name),
    };
    row.filter(|image| image.is_listed() && caller.role.tenant().is_none_or(|own| image.is_usable_by(own)))
        .ok_or_else(|| missing(Noun::Image, name))
}

/// Finds one of the tenant's own images. One that only stores a volume's snapshot is not found.
pub(crate) fn own_image<'a>(
    state: &'a State,
    caller: &Caller,
    tenant: &str,
    name: &str,
) -> Result<&'a Image, ApiError> {
    let image: &Image = owned(state, caller, tenant, name)?;
    Some(image).filter(|image| image.is_listed()).ok_or_else(|| missing(Noun::Image, name))
}

/// Finds a snapshot of a volume. One that only serves a clone is not found.
pub(crate) fn volume_snapshot<'a>(
    state: &'a State,
    caller: &Caller,
    tenant: &str,
    name: &str,
) -> Result<&'a VolumeSnapshot, ApiError> {
    let snapshot: &VolumeSnapshot = owned(state, caller, tenant, name)?;
    Some(snapshot).filter(|row| row.clone.is_none()).ok_or_else(|| missing(Noun::VolumeSnapshot, name))
}

/// Finds a storage pool, also the built-in one.
pub(crate) fn pool(state: &State, name: &str) -> Result<StoragePool, ApiError> {
    if name.is_empty() {
        return Err(ApiError::invalid(format!("{} is empty, but must be a name or an id", Noun::StoragePool)));
    }
    state.pool_named(name).ok_or_else(|| missing(Noun::StoragePool, name))
}

/// Resolves a field that may be left empty.
pub(crate) fn given<T>(name: &str, find: impl FnOnce(&str) -> Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    (!name.is_empty()).then(|| find(name)).transpose()
}

pub(crate) fn node<'a>(state: &'a State, name: &str) -> Result<&'a Node, ApiError> {
    let row = match name.parse() {
        Ok(id) => state.nodes().get(&id),
        Err(()) => state.node_named(name),
    };
    row.ok_or_else(|| missing(Noun::Node, name))
}

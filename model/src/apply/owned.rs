//! Checks that are shared by all named resources of a tenant.

use super::{EntryContext, check};
use crate::{Owned, Rejection, State, TenantId};

impl State {
    /// Checks that the tenant may create one more resource of this kind under this name, and returns the new id. `limit` holds the
    /// maximum count, and the plural noun for a refusal.
    pub(super) fn may_create<T: Owned>(
        &self,
        m: EntryContext,
        tenant: TenantId,
        name: &str,
        (limit, what): (u64, &str),
    ) -> Result<T::Id, Rejection> {
        check::label("name", name)?;
        check::not_an_id::<T::Id>("name", name)?;
        let owner = self.visible_tenant(m, tenant)?;
        if self.named::<T>(tenant, name).is_some() {
            return Err(check::exists(T::NOUN, name));
        }
        let used = self.owned_count(T::NOUN, tenant) as u64;
        if used >= limit {
            return Err(Rejection::Quota { tenant: owner.name.clone(), what: what.into(), limit, used, asked: 1 });
        }
        Ok(self.next_id::<T>())
    }

    /// Finds a row. Rows of a tenant that the sender may not see are reported as missing.
    pub(super) fn visible<T: Owned>(&self, m: EntryContext, id: T::Id) -> Result<&T, Rejection> {
        T::table(self)
            .get(&id)
            .filter(|row| m.may_see(row.tenant()) && row.is_there())
            .ok_or_else(|| check::missing(T::NOUN, id))
    }
}

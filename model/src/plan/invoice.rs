//! Closes invoices when a month has ended.

use crate::{Command, InvoiceCommand, State, TenantId, Timestamp, moment::month_of, setting};

/// Returns the next invoice to close. One at a time, because each visits all lines of its tenant.
pub(super) fn due(state: &State) -> Option<Command> {
    if state.cluster().seller.is_none() || state.setting(setting::INVOICE_MONTHLY) == 0 {
        return None;
    }
    let until = Timestamp(month_of(state.now().0).0);
    let owes = |id: &TenantId| {
        state.lines().range((*id, 0)..=(*id, u64::MAX)).any(|(_, line)| line.from < until)
            || state.credits_of(*id).any(|credit| credit.at < until)
    };
    let is_open = |id: &TenantId| state.open_since(*id) < until;
    let present = state.tenants().iter().map(|(id, _)| *id).filter(is_open);
    let former = state.former_tenants.iter().map(|(id, _)| *id).filter(is_open).filter(owes);
    let tenant = present.chain(former).next()?;
    Some(Command::Invoice(InvoiceCommand::Close { tenant, until: Some(until) }))
}

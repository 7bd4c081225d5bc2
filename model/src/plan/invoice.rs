//! Closes invoices when a month has ended, and archives the use that no invoice has taken.

use crate::{Command, InvoiceCommand, State, TenantId, Timestamp, moment::month_of, setting};

/// A month's lines stay this long after its end, because a host that returns may still report an outage in them.
const KEPT_MILLIS: u64 = 7 * 86_400_000;

/// Returns one command at a time, because each visits many lines.
pub(super) fn due(state: &State) -> Option<Command> {
    close(state).or_else(|| archive(state))
}

fn archive(state: &State) -> Option<Command> {
    let until = Timestamp(month_of(state.now().0.saturating_sub(KEPT_MILLIS)).0);
    let oldest = |tenant: u64| state.lines().range((TenantId(tenant), 0)..).next().map(|(_, line)| line);
    let first = oldest(0).filter(|_| state.knows(crate::level::SIZES));
    let line = std::iter::successors(first, |line| oldest(line.tenant.0 + 1)).find(|line| line.to <= until)?;
    Some(Command::Invoice(InvoiceCommand::Archive { tenant: line.tenant, until }))
}

fn close(state: &State) -> Option<Command> {
    if state.cluster().seller.is_none() || state.setting(setting::INVOICE_MONTHLY) == 0 {
        return None;
    }
    let until = Timestamp(month_of(state.now().0).0);
    let owes = |id: &TenantId| {
        state.lines().range((*id, 0)..=(*id, u64::MAX)).any(|(_, line)| line.from < until)
            || state.archived_use(*id).is_some()
            || state.credits_of(*id).any(|credit| credit.at < until)
    };
    let is_open = |id: &TenantId| state.open_since(*id) < until;
    let present = state.tenants().iter().map(|(id, _)| *id).filter(is_open);
    let former = state.former_tenants.iter().map(|(id, _)| *id).filter(is_open).filter(owes);
    let tenant = present.chain(former).next()?;
    Some(Command::Invoice(InvoiceCommand::Close { tenant, until: Some(until), archived: None }))
}

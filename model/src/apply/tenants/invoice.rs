//! Invoices: one log entry closes a tenant's billing period and moves its bill lines from memory to the archive.

use crate::{
    Cause, Credit, Digest, Invoice, InvoiceCommand, InvoiceId, Line, Meter, Noun, Reply, Seller, State, TenantId,
    Timestamp,
    apply::{Applied, EntryContext, check},
    archive::Key,
    bill::{self, Account, BillLine},
    format,
    moment::moment_text,
};

/// Limits a credit to a billion units, which keeps every sum far from overflow.
const MOST_CREDIT_NANO: u64 = 1_000_000_000_000_000_000;
/// Lines in one row of the archive: some hundred kilobytes.
const LINES_A_ROW: usize = 4096;

impl State {
    pub(in crate::apply) fn apply_invoice(&mut self, m: EntryContext, command: &InvoiceCommand) -> Applied {
        use InvoiceCommand as C;
        match command {
            C::SetSeller { seller } => self.set_seller(seller),
            C::Close { tenant, until } => self.close_invoice(m, *tenant, until.unwrap_or(m.now)),
            C::Credit { tenant, nano, reason } => self.credit(m, *tenant, *nano, reason),
            C::DeleteCredit { tenant, nano } => match self.drop_credit(*tenant, *nano) {
                Some(_) => Ok(Reply::Done),
                None => Err(check::invalid(
                    "amount",
                    crate::quantity::nano_text(*nano),
                    "that of a credit which is on no invoice yet",
                )),
            },
        }
    }

    fn set_seller(&mut self, seller: &Seller) -> Applied {
        check::line("name", &seller.name, 200)?;
        check::between("decimals", seller.decimals.into(), 0, 9)?;
        let currency = &seller.currency;
        if currency.len() != 3 || !currency.bytes().all(|b| b.is_ascii_uppercase()) {
            return Err(check::invalid("currency", currency, "three capital letters of ISO 4217, such as EUR"));
        }
        if let Some(first) = self.invoices.values().next().filter(|first| first.seller.currency != *currency) {
            let allowed = format!("{}, because invoices were closed in it", first.seller.currency);
            return Err(check::invalid("currency", currency, allowed));
        }
        self.cluster_mut(|cluster| cluster.seller = Some(seller.clone()));
        Ok(Reply::Done)
    }

    fn credit(&mut self, m: EntryContext, tenant: TenantId, nano: u64, reason: &str) -> Applied {
        self.customer(tenant).ok_or_else(|| check::missing(Noun::Tenant, tenant))?;
        if !(1..=MOST_CREDIT_NANO).contains(&nano) {
            let allowed = format!("more than 0 and at most {}", crate::quantity::nano_text(MOST_CREDIT_NANO));
            return Err(check::invalid("amount", crate::quantity::nano_text(nano), allowed));
        }
        check::line("reason", reason, 200)?;
        self.credits.put((tenant, m.index), Credit { at: m.now, nano, reason: reason.into() });
        Ok(Reply::Done)
    }

    fn close_invoice(&mut self, m: EntryContext, tenant: TenantId, to: Timestamp) -> Applied {
        let tenant_name = self.customer(tenant).cloned().ok_or_else(|| check::missing(Noun::Tenant, tenant))?;
        let unset = || {
            Cause::NotSetUp.refusal("invoices need a seller first: trefoil invoice seller NAME --currency EUR".into())
        };
        let seller = self.cluster().seller.clone().ok_or_else(unset)?;
        let from = self.open_since(tenant);
        if to <= from || to > m.now {
            let allowed = match to > m.now {
                true => "in the past: wait until the month is over, or close with --now".into(),
                false => format!("after {}, when the open period began", moment_text(from.0)),
            };
            return Err(check::invalid("until", moment_text(to.0), allowed));
        }
        let mut account = Account::open(self, tenant, from, to, m.now);
        while account.read_on(self) {}
        account.cut_at_prices();
        let lines: Vec<_> = account.close().lines.into_iter().map(|line| BillLine { open: false, ..line }).collect();
        let id = self.cluster_mut(|cluster| {
            cluster.last_invoice += 1;
            InvoiceId(cluster.last_invoice)
        });
        for (part, lines) in (0..).zip(lines.chunks(LINES_A_ROW)) {
            self.archive(Key::InvoiceLines { invoice: id, part }, format::encode(lines));
        }
        self.forget_use(tenant, to);
        let exact = lines.iter().fold(0_u128, |sum, line| sum.saturating_add(line.exact));
        let (credits, digest) = (self.take_credits(tenant), Digest::of(&format::encode(&lines)));
        let invoice = Invoice { id, tenant, tenant_name, seller, from, to, closed_at: m.now, exact, credits, digest };
        self.invoices.put((tenant, id), invoice);
        Ok(Reply::Invoice(tenant, id))
    }

    /// Returns the beginning of a tenant's open period.
    pub(crate) fn open_since(&self, tenant: TenantId) -> Timestamp {
        let created_at = self.tenants.get(&tenant).map_or(self.cluster().created_at, |row| row.created_at);
        self.closed_until(tenant).max(created_at)
    }

    /// Removes a tenant's use before `until` from its lines and meters.
    fn forget_use(&mut self, tenant: TenantId, until: Timestamp) {
        let begun = self.lines.range((tenant, 0)..=(tenant, u64::MAX)).filter(|(_, line)| line.from < until);
        let rests: Vec<_> = begun.map(|(key, line)| (*key, bill::cut(line.into(), until, line.to))).collect();
        for (key, rest) in rests {
            let Some(BillLine { resource, name, status, weight_milli, from, to, exact, millis, weight_rest, .. }) =
                rest
            else {
                self.drop_line(&key);
                continue;
            };
            self.lines
                .put(key, Line { tenant, resource, name, status, weight_milli, from, to, millis, exact, weight_rest });
        }
        let meters: Vec<Meter> = self.meters_of_tenant(tenant).filter(|meter| meter.since < until).cloned().collect();
        for meter in meters {
            self.put_meter(Meter { since: until, lines_today: 0, together: Vec::new(), ..meter });
        }
    }
}

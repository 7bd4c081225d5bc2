//! Resolves the names that a scenario uses.

use model::{Digest, Node, Request, RequestId, TenantId, VmId};

use super::{Line, Story};

impl Story {
    pub(super) fn tenant(&self, name: &str) -> Result<TenantId, String> {
        self.state.tenant_named(name).map(|tenant| tenant.id).ok_or_else(|| format!("no tenant '{name}'"))
    }
    pub(super) fn host(&self, name: &str) -> Result<&Node, String> {
        self.state.node_named(name).ok_or_else(|| format!("no node '{name}'"))
    }
    /// Splits a path such as `acme/web` into the tenant's id and the name.
    pub(super) fn owned<'a>(&self, path: &'a str) -> Result<(TenantId, &'a str), String> {
        let (tenant, name) = path.split_once('/').ok_or_else(|| format!("'{path}' names no tenant"))?;
        Ok((self.tenant(tenant)?, name))
    }
    /// Finds a VM by a path such as `acme/web`, or by an id such as `vm-1`.
    pub(super) fn machine(&self, path: &str) -> Result<VmId, String> {
        if let Ok(id) = path.parse() {
            return Ok(id);
        }
        let (tenant, name) = self.owned(path)?;
        self.state.named::<model::Vm>(tenant, name).map(|vm| vm.id).ok_or_else(|| format!("no machine '{path}'"))
    }
}

/// Builds the request for a line with `request=N`, so that the command can be retried. The command's text is the request's body.
pub(super) fn request(text: &str, line: &Line) -> Result<Option<Request>, String> {
    let number = line.number("request", 0)?;
    let mut body = [0; 16];
    body.copy_from_slice(&Digest::of(text.as_bytes()).0[..16]);
    Ok((number > 0).then_some(Request { id: RequestId(number.into()), body, token: 0 }))
}

/// Parses a duration such as `30s`, `10m` or `2h` into milliseconds.
pub(super) fn millis(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is no time");
    let (number, unit) = text.split_at_checked(text.len().saturating_sub(1)).ok_or_else(wrong)?;
    let unit = match unit {
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(wrong()),
    };
    number.parse::<u64>().map(|number| number * unit).map_err(|_| wrong())
}

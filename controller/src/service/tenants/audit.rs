//! Reads audit trails, newest record first. Also records accesses that change no row.

use std::sync::PoisonError;

use api::{error::ApiError, proto};
use model::{
    Command, Noun, Request, RequestId, State, UserCommand,
    audit::{self, Record},
};

use crate::{
    core::{Core, Freshness},
    service::{Service, call::Call, machines::password::outcome_id, page, resolve},
};

/// Limits the records that one page reads from disk to some milliseconds of work.
const MAX_READ: usize = 2048;
/// A token's accesses to one resource make only one audit record in this time, so that a reconnecting console does not push out
/// other records.
const NOTED_MILLIS: u64 = 600_000;
/// The actions of the two records of a `vm set-password`, and the action that both are shown with.
const PASSWORD_ASKED: &str = "vm set-password";
const PASSWORD_OUTCOME: &str = "vm set-password outcome";
const PASSWORD_SHOWN: &str = "vm set-password (requested)";

impl Service {
    /// Records an access in the audit trail. The caller must get nothing before this has succeeded.
    pub(in crate::service) async fn note_access<T>(&self, call: &Call<T>, access: UserCommand) -> Result<(), ApiError> {
        let (caller, mut id) = (&call.caller, [0; 16]);
        let noted = model::format::encode(&(&access, self.core.replica.now().0 / NOTED_MILLIS));
        blake3::Hasher::new_keyed(&call.token()?.0).update(&noted).finalize_xof().fill(&mut id);
        let request = Request { id: RequestId(u128::from_le_bytes(id)), body: id, token: caller.fingerprint };
        self.core.change(&caller.sender(), request, &|_| Ok(Command::User(access.clone()))).await.map(drop)
    }

    pub(in crate::service) async fn audit_list(
        &self,
        call: Call<proto::ListAuditRequest>,
    ) -> Result<proto::ListAuditReply, ApiError> {
        let Call { caller, body, .. } = call;
        let limit = page::limit(body.limit)?;
        super::bill::plausible_time("since_millis", body.since_millis)?;
        let before = if body.after.is_empty() { Ok(u64::MAX) } else { body.after.parse() };
        let before = before.map_err(|_| ApiError::invalid("after is not a cursor that a list gave").about("after"))?;
        let look = |state: &State| {
            let trail = match body.tenant.as_str() {
                _ if body.cloud => caller.must_see_all().map(|()| audit::CLOUD)?,
                "" if caller.sees_all() => audit::EVERYTHING,
                tenant => resolve::customer(state, &caller, tenant)?.0,
            };
            Ok::<_, ApiError>((trail, state.trail(trail), must_have_existed(state, &body.on)))
        };
        let (found, at) = self.core.read(Freshness::Linearizable, look).await?;
        let (trail, kept, existed) = found?;
        let read = move |core: &Core| {
            let mut page = proto::ListAuditReply::default();
            let index = core.audit_index.of(trail);
            let mut index = index.lock().unwrap_or_else(PoisonError::into_inner);
            index.follow(&kept);
            let mut before = kept.end.min(before);
            for read in 0..=MAX_READ {
                let Some(number) = index.candidate(before, &body.by, &body.on) else { break };
                before = number;
                if read == MAX_READ || page.records.len() == limit {
                    page.next = (number + 1).to_string();
                    break;
                }
                let is_wanted = |record: &Record| record.number == number && record.at.0 >= body.since_millis;
                let Some(record) = core.archived(audit::key(trail, number))?.filter(is_wanted) else { break };
                index.note(number, [&record.user, &record.id, &record.name]);
                // The outcome is newer, and stands for its request.
                let is_told = |shown: &proto::AuditRecord| shown.request == record.request.to_string();
                if record.action == PASSWORD_ASKED && page.records.iter().any(is_told) {
                    continue;
                }
                if ["", &record.user].contains(&&*body.by) && ["", &record.id, &record.name].contains(&&*body.on) {
                    page.records.push(shown(record));
                }
            }
            // A name may look like the id of another kind of thing.
            if page.records.is_empty() && body.after.is_empty() { existed.map(|()| page) } else { Ok(page) }
        };
        self.on_disk(&caller, at.index, read).await
    }
}

/// Refuses a filter by an id that was never issued.
fn must_have_existed(state: &State, id: &str) -> Result<(), ApiError> {
    let cluster = state.cluster();
    let beyond = [
        (Noun::Vm, id.parse().is_ok_and(|model::VmId(number)| number > cluster.last_vm)),
        (Noun::Image, id.parse().is_ok_and(|model::ImageId(number)| number > cluster.last_image)),
        (Noun::Network, id.parse().is_ok_and(|model::NetworkId(number)| number > cluster.last_network)),
        (Noun::Tenant, id.parse().is_ok_and(|model::TenantId(number)| number > cluster.last_tenant)),
    ];
    beyond.into_iter().find(|(_, is)| *is).map_or(Ok(()), |(noun, _)| Err(resolve::missing(noun, id)))
}

fn shown(record: Record) -> proto::AuditRecord {
    let Record { index, at, user, mut request, mut action, tenant, id, name, mut changes, refusal, token, .. } = record;
    if action == PASSWORD_OUTCOME {
        request = outcome_id(request, !refusal.is_empty());
        changes.extend(refusal.is_empty().then(|| ("password".into(), String::new(), "new".into())));
    }
    if [PASSWORD_ASKED, PASSWORD_OUTCOME].contains(&action.as_str()) {
        action = PASSWORD_SHOWN.into();
    }
    let changes =
        changes.into_iter().map(|(field, before, after)| proto::AuditChange { field, before, after }).collect();
    let request = request.to_string();
    proto::AuditRecord { index, at_millis: at.0, user, request, action, tenant, id, name, changes, refusal, token }
}

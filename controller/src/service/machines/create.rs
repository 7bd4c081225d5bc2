//! Creates machines, and the things that a first machine needs.
//!
//! `order` turns a request into the command, with `defaults` for what it leaves out. A tenant's first network and security group
//! are commands of their own before it, and are deleted again if the machine is refused.

use api::{
    error::{ApiError, ErrorCode},
    proto,
};
use model::{
    Command, Network, NetworkCommand, Outside, Reply, Request, Rule, SecurityGroup, SecurityGroupCommand, Sender,
    State, TenantCommand, TenantId, Traffic, Vm, VmId,
};
use prost::Message;

use super::{
    password::{Password, ROOT},
    vm::warnings_of,
};
use crate::{
    core::caller::Caller,
    service::{Service, call::Call, view},
};

mod base;
mod defaults;
mod import;
mod order;

pub(in crate::service) use base::record;
use defaults::DEFAULT;
use order::Order;

/// The range of a network that is created unasked. Tenants' networks are apart, so all may have the same.
const FIRST_RANGE: &str = "10.0.0.0/24";

/// The commands that delete what was created for a machine, in the order of creation.
type Made = Vec<Command>;

impl Service {
    pub(in crate::service) async fn vm_create(
        &self,
        call: Call<proto::CreateVmRequest>,
    ) -> Result<proto::Vm, ApiError> {
        let password = call.body.password.then(|| Password::of(&call)).transpose()?;
        let hash = password.as_ref().map_or("", |password| &password.hash);
        let vm = self.create(&call, &call.body, hash, None).await?.pop();
        let gone =
            || ApiError::not_found(format!("vm '{}' was made by this request and deleted since", call.body.name));
        Ok(proto::Vm { login: password.map(|password| password.login(ROOT)), ..vm.ok_or_else(gone)? })
    }

    pub(in crate::service) async fn vms_create(
        &self,
        call: Call<proto::CreateVmsRequest>,
    ) -> Result<proto::ListVmsReply, ApiError> {
        let mut vm = call.body.vm.clone().unwrap_or_default();
        if !call.body.tenant.is_empty() {
            vm.tenant.clone_from(&call.body.tenant);
        }
        if vm.password {
            return Err(ApiError::invalid("password is true, but must be false for several VMs: set one for each")
                .about("password"));
        }
        let vms = self.create(&call, &vm, "", Some(call.body.count)).await?;
        Ok(proto::ListVmsReply { vms, ..Default::default() })
    }

    pub(in crate::service) async fn vm_clone(&self, call: Call<proto::CloneVmRequest>) -> Result<proto::Vm, ApiError> {
        let (_, index, reply) = self.change(&call, crate::service::storage::snapshot::clone).await?;
        let clone = self.vm_shown(index, reply).await?;
        let left_out = self.core.replica.read(|state| {
            let source = crate::service::resolve::owned::<Vm>(state, &call.caller, &call.body.tenant, &call.body.vm);
            let (source, made) = (source.ok()?, state.vms().get(&clone.id.parse().ok()?)?);
            let [had, gets] = [source, made].map(|vm| vm.nics.iter().map(|nic| nic.network).collect::<Vec<_>>());
            let mut left_out = state.base_of_clone(source).left_out;
            left_out.extend(
                (source.groups.is_empty() && base::has_other_default(state, &had, &gets))
                    .then(|| base::OTHER_DEFAULT.into()),
            );
            Some(left_out)
        });
        Ok(proto::Vm { left_out: left_out.unwrap_or_default(), ..clone })
    }

    pub(in crate::service) async fn vm_defaults(
        &self,
        call: Call<proto::GetVmDefaultsRequest>,
    ) -> Result<proto::VmDefaults, ApiError> {
        let now = self.core.replica.now();
        self.core.read(false.into(), |state| defaults::shown(state, &call.caller, &call.body, now)).await?.0
    }

    /// Creates the tenant `default` for an operator who names none, in a cloud that has none. Call it on a current state.
    pub(in crate::service) async fn ensure_tenant<T>(&self, call: &Call<T>, named: &str) -> Result<(), ApiError> {
        if named.is_empty() && self.core.replica.read(|state| state.tenants().is_empty()) {
            let quota = view::quota_from(proto::Quota::DEFAULT);
            self.ensure(&call.caller, Command::Tenant(TenantCommand::Create { name: DEFAULT.into(), quota })).await?;
            self.core.linearize().await?;
        }
        Ok(())
    }

    async fn create<B: Message>(
        &self,

        call: &Call<B>,
        asked: &proto::CreateVmRequest,
        password_hash: &str,
        count: Option<u32>,
    ) -> Result<Vec<proto::Vm>, ApiError> {
        if asked.least_count > 0 && (count.is_none() || !asked.name.is_empty()) {
            let why = "least_count is given, but is only for several VMs without a name";
            return Err(ApiError::invalid(why).about("least_count"));
        }
        let (caller, id, mut made) = (&call.caller, call.id()?, Made::new());
        let import = match asked.import {
            Some(_) => Some(Box::pin(self.read_import(caller, asked)).await?),
            None => None,
        };
        let asked = import.as_ref().map_or(asked, |it| &it.request);
        let order = |state: &State| Order::of(state, caller, asked, import.as_ref(), password_hash, count);
        let created = async {
            if order::names_no_network(asked) {
                self.core.linearize().await?;
                let first =
                    self.core.replica.read(|state| order(state).ok().filter(|_| !state.requests().contains(&id)));
                if let Some(order) = first.filter(|order| order.lacks_network) {
                    self.make_first_network(caller, order.tenant, asked.security_groups.is_empty(), &mut made).await?;
                }
            }
            self.change(call, |state, _, _| order(state)?.command()).await
        };
        let created = created.await;
        if created.as_ref().is_err_and(|error| !error.is_retryable()) {
            self.undo(caller, &made).await;
        }
        let (_, index, reply) = created?;
        let Reply::Vm(first) = reply else {
            return Err(ApiError::internal(format!("{} replied {reply}", call.method)));
        };
        self.core.applied(index).await?;
        let mut warnings = warnings_of(&asked.user_data);
        if let Some(import) = &import {
            warnings.extend(import.check.left_out.iter().cloned());
            warnings.push("it depends on its old files until they are copied; leave its original off".into());
        }
        Ok(self.core.replica.read(|state| {
            let left_out = order(state).map(|order| order.left_out).unwrap_or_default();
            let shown = |vm: &Vm| {
                let shown = self.core.with_telemetry(|telemetry| view::vm_with_access(state, telemetry, vm));
                proto::Vm {
                    chosen: chosen(state, caller, asked, vm, &shown, &made),
                    warnings: warnings.clone(),
                    left_out: left_out.iter().filter(|it| !has_anyway(vm, it)).cloned().collect(),
                    ..shown
                }
            };
            let rows = state.vms().range(first..VmId(first.0 + u64::from(count.unwrap_or(1))));
            // With `least_count` fewer may have been made, and the later ids are those of other requests.
            rows.map(|(_, vm)| vm).filter(|vm| !vm.ghost && is_made_with(vm, first, asked)).map(shown).collect()
        }))
    }

    /// A tenant without a network has no machine, so the new group `default` opens none by surprise. The group comes first: no
    /// other request finds the network without it.
    async fn make_first_network(
        &self,
        caller: &Caller,
        tenant: TenantId,
        with_group: bool,
        made: &mut Made,
    ) -> Result<(), ApiError> {
        let range = model::reserved::range(FIRST_RANGE)?;
        let neighbours = Sender::Range { first: range.first, prefix: range.prefix };
        let rules = vec![
            Rule { traffic: Traffic::All, from: Sender::Group(SecurityGroup::ITSELF) },
            Rule { traffic: Traffic::Icmp, from: Sender::Anyone },
            Rule { traffic: Traffic::Tcp { first: 22, last: 22 }, from: neighbours },
        ];
        let group =
            Command::SecurityGroup(SecurityGroupCommand::Create { tenant, name: SecurityGroup::DEFAULT.into(), rules });
        let lacks_group =
            self.core.replica.read(|state| state.named::<SecurityGroup>(tenant, SecurityGroup::DEFAULT).is_none());
        if with_group
            && lacks_group
            && let Some(Reply::SecurityGroup(group)) = self.ensure(caller, group).await?
        {
            made.push(Command::SecurityGroup(SecurityGroupCommand::Delete { group }));
        }
        let create =
            NetworkCommand::Create { tenant, name: DEFAULT.into(), range, outside: Outside::Nat, range6: None };
        if let Some(Reply::Network(network)) = self.ensure(caller, Command::Network(create)).await? {
            made.push(Command::Network(NetworkCommand::Delete { network }));
        }
        self.core.linearize().await
    }

    /// Runs a command that creates a thing. Returns `None` if another request was quicker.
    async fn ensure(&self, caller: &Caller, command: Command) -> Result<Option<Reply>, ApiError> {
        match self.step(caller, command).await {
            Err(error) if error.is(ErrorCode::AlreadyExists) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Deletes what was made, unless another request has put a machine into it meanwhile.
    async fn undo(&self, caller: &Caller, made: &Made) {
        for delete in made.iter().rev() {
            let is_in_use = |state: &State| match delete {
                Command::SecurityGroup(SecurityGroupCommand::Delete { group }) => state
                    .security_groups()
                    .get(group)
                    .is_some_and(|it| state.owned::<Network>(it.tenant).next().is_some()),
                _ => false,
            };
            if self.core.linearize().await.is_err()
                || self.core.replica.read(is_in_use)
                || self.step(caller, delete.clone()).await.is_err()
            {
                return;
            }
        }
    }

    /// Runs a step under a new request id. A retry of the call sees in the state which steps are left.
    async fn step(&self, caller: &Caller, command: Command) -> Result<Reply, ApiError> {
        let request = Request { id: api::client::new_request_id(), body: [0; 16], token: caller.fingerprint };
        Ok(self.core.change(&caller.sender(), request, &|_| Ok(command.clone())).await?.1)
    }
}

/// Returns whether the machine has its own value for a setting that it has not inherited.
fn has_anyway(vm: &Vm, left_out: &str) -> bool {
    let value = left_out.split_once('=').unwrap_or_default().1;
    match left_out.split([' ', '=']).next() {
        Some("mac") => vm.nics.iter().any(|nic| nic.mac.to_string() == value),
        Some("ip") => vm.nics.iter().any(|nic| nic.ip.to_string() == value),
        Some("ip6") => vm.nics.iter().filter_map(|nic| nic.ip6).any(|ip6| ip6.to_string() == value),
        Some("user-data") => !vm.user_bytes().is_empty(),
        Some("protected") => vm.protected,
        Some("floating-ip") => vm.launched.is_public,
        Some("affinity-group") => !vm.affinity_group.is_empty(),
        Some("anti-affinity-group") => !vm.anti_affinity_group.is_empty(),
        _ => false,
    }
}

fn is_made_with(vm: &Vm, first: VmId, asked: &proto::CreateVmRequest) -> bool {
    asked.least_count == 0 || vm.launched.batch == Some(first)
}

/// Lists what the machine has for the fields that its request left out. It is read from the machine, so that a retry says the same.
fn chosen(
    state: &State,
    caller: &Caller,
    asked: &proto::CreateVmRequest,
    vm: &Vm,
    shown: &proto::Vm,
    made: &Made,
) -> Vec<proto::Choice> {
    let networks: Vec<&str> = shown.nics.iter().map(|nic| &*nic.network).collect();
    let keys: Vec<&str> =
        state.ssh_keys_of(&caller.name).filter(|it| vm.ssh_keys.contains(&it.key)).map(|it| &*it.name).collect();
    let has_size = asked.vcpus > 0 && asked.memory_bytes > 0;
    let choices = [
        ("tenant", asked.tenant.is_empty() && caller.sees_all(), shown.tenant.clone()),
        ("image", asked.image.is_empty(), shown.image.clone()),
        ("flavor", asked.flavor.is_empty() && !has_size, vm.flavor.clone()),
        ("network", order::names_no_network(asked), networks.join(", ")),
        ("security_groups", asked.security_groups.is_empty(), shown.security_groups.join(", ")),
        ("ssh_keys", asked.ssh_keys.is_empty(), keys.join(", ")),
    ];
    let is_new = |field| {
        made.iter().any(|it| {
            matches!((field, it), ("network", Command::Network(_)) | ("security_groups", Command::SecurityGroup(_)))
        })
    };
    let left_out = choices.into_iter().filter(|(_, is_left_out, value)| *is_left_out && !value.is_empty());
    left_out.map(|(field, _, value)| proto::Choice { field: field.into(), value, made: is_new(field) }).collect()
}

#[cfg(test)]
mod tests;

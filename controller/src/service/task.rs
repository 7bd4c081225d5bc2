//! Lists the work that is under way. It follows from the rows and the telemetry; no table holds it.

use std::ops::Bound;

use api::{error::ApiError, proto};
use model::{CopyKind, Image, Owned, ReplicaState, State, Status, Telemetry, TenantId, Vm, Volume};
use tokio::task::yield_now;

use super::{Service, call::Call, resolve, view};

/// Limits the tasks in one reply. Nobody reads more, and a mass start has one for each machine.
const MAX_LISTED: usize = 1000;
/// Rows that are looked at while the state is locked once.
const ROWS_AT_ONCE: usize = 2048;

impl Service {
    pub(super) async fn task_list(&self, call: Call<proto::ListRequest>) -> Result<proto::ListTasksReply, ApiError> {
        let Call { caller, body, .. } = call;
        let whose = |state: &State| match caller.sees_all() && body.tenant.is_empty() {
            true => Ok(None),
            false => resolve::tenant(state, &caller, &body.tenant).map(|tenant| Some(tenant.id)),
        };
        let tenant = self.core.read(body.consistency.unwrap_or_default().stale.into(), whose).await?.0?;
        let mut list = proto::ListTasksReply::default();
        self.core
            .replica
            .read(|state| add(&mut list, self.imports(state, tenant).into_iter().chain(drains(state, tenant))));
        self.gather::<Vm>(&mut list, tenant, of_vm).await;
        self.gather::<Volume>(&mut list, tenant, of_volume).await;
        self.gather::<Image>(&mut list, tenant, of_image).await;
        self.gather::<model::ScalingGroup>(&mut list, tenant, of_scaling_group).await;
        list.tasks.sort_by_key(|task| task.since_millis);
        if !caller.sees_all() {
            list.tasks.iter_mut().for_each(|task| task.node.clear());
        }
        Ok(list)
    }

    async fn gather<T: Owned>(
        &self,
        list: &mut proto::ListTasksReply,
        tenant: Option<TenantId>,
        tasks_of: fn(&State, &Telemetry, &T) -> Vec<proto::Task>,
    ) {
        let mut next = Some(T::Id::default());
        while let Some(after) = next {
            next = self.core.replica.read(|state| {
                let rows: Box<dyn Iterator<Item = &T>> = match tenant {
                    Some(tenant) => Box::new(state.owned_after::<T>(tenant, after)),
                    None => {
                        Box::new(T::table(state).range((Bound::Excluded(after), Bound::Unbounded)).map(|(_, row)| row))
                    }
                };
                let mut last = None;
                let rows = rows.take(ROWS_AT_ONCE).inspect(|row| last = Some(row.id())).filter(|row| row.is_there());
                self.core.with_telemetry(|telemetry| add(list, rows.flat_map(|row| tasks_of(state, telemetry, row))));
                last
            });
            yield_now().await;
        }
    }

    /// Lists this controller's imports, and the uploads of clients. An upload's progress is known only to its client.
    fn imports(&self, state: &State, tenant: Option<TenantId>) -> Vec<proto::Task> {
        let own = self.core.imports.tasks(tenant);
        let uploads = state.uploads().iter().filter(|(id, upload)| {
            tenant.is_none_or(|tenant| upload.tenant == tenant) && own.iter().all(|(own, _)| own != *id)
        });
        let upload = |(id, upload): (&model::RequestId, &model::Upload)| proto::Task {
            kind: "import".into(),
            id: id.to_string(),
            tenant: view::tenant_name(state, upload.tenant),
            name: upload.resumable.clone().unwrap_or_default(),
            reason: format!("a client uploads {}, or may continue to", api::size_text(upload.size_bytes)),
            ..Default::default()
        };
        own.iter().map(|(_, task)| task.clone()).chain(uploads.map(upload)).collect()
    }
}

fn add(list: &mut proto::ListTasksReply, mut tasks: impl Iterator<Item = proto::Task>) {
    list.tasks.extend(tasks.by_ref().take(MAX_LISTED - list.tasks.len()));
    list.more += tasks.count() as u64;
}

fn task<T: Owned>(state: &State, kind: &str, row: &T, since: model::Timestamp) -> proto::Task {
    let (id, tenant) = (row.id().to_string(), view::tenant_name(state, row.tenant()));
    proto::Task { kind: kind.into(), id, tenant, name: row.name(), since_millis: since.0, ..Default::default() }
}

fn of_scaling_group(state: &State, _: &Telemetry, row: &model::ScalingGroup) -> Vec<proto::Task> {
    let Some(refresh) = row.refresh() else { return Vec::new() };
    let shown = super::balancing::scaling_group::shown_refresh(row, refresh);
    let progress = Some(proto::Progress { step: "replacing members".into(), percent: shown.percent() });
    vec![proto::Task { progress, reason: shown.reason, ..task(state, "refresh", row, refresh.started_at) }]
}

fn of_vm(state: &State, telemetry: &Telemetry, vm: &Vm) -> Vec<proto::Task> {
    let change = match vm.status() {
        Status::Creating if vm.copy_of.is_some() => Some("clone"),
        Status::Pending | Status::Creating => Some(if vm.loss.is_some() { "recover" } else { "create" }),
        Status::Starting | Status::Resuming => Some("start"),
        Status::Stopping => Some("stop"),
        Status::Suspending => Some("suspend"),
        Status::Rebooting => Some("reboot"),
        Status::Migrating => Some("migrate"),
        Status::Deleting => Some("delete"),
        Status::Running | Status::Suspended | Status::Stopped | Status::Failed | Status::Lost | Status::Interrupted => {
            None
        }
    };
    let copy = vm.backups.pending().and_then(|_| match &vm.backups.named {
        _ if state.moves_disk(vm) => Some("move-disk"),
        None => Some("backup"),
        Some((CopyKind::Snapshot | CopyKind::MemorySnapshot | CopyKind::PoolSnapshot { .. }, _)) => Some("snapshot"),
        Some((CopyKind::Image, _)) => Some("image"),
        // The clone has this task.
        Some((CopyKind::Clone(_), _)) => None,
    });
    let devices = (!vm.devices.pending.is_empty()).then_some("devices");
    let of_kind = |kind| {
        let target = vm.migration.filter(|_| kind == "migrate").map(|it| view::node_name(state, it.other.node));
        let node = vm.placement.map(|it| view::node_name(state, it.node)).into_iter().chain(target);
        proto::Task {
            node: node.collect::<Vec<_>>().join(" to "),
            progress: view::vm_progress(state, telemetry, vm),
            reason: model::health::reason_of(state, vm),
            // No row says when a copy or a change of devices began.
            ..task(state, kind, vm, if Some(kind) == change { vm.changed_at } else { Default::default() })
        }
    };
    [change, copy, devices].into_iter().flatten().map(of_kind).collect()
}

fn of_volume(state: &State, telemetry: &Telemetry, volume: &Volume) -> Vec<proto::Task> {
    let of_job = |job: &model::StorageJob| {
        let proto::Volume { progress, reason, .. } = view::volume(state, telemetry, volume, false);
        let node = job.placement.map(|it| view::node_name(state, it.node)).unwrap_or_default();
        proto::Task { node, progress, reason, ..task(state, "volume", volume, volume.changed_at) }
    };
    state.job_of(volume.id).map(of_job).into_iter().collect()
}

fn of_image(state: &State, telemetry: &Telemetry, image: &Image) -> Vec<proto::Task> {
    let rehearsal = image.rehearsal.as_ref().map(|it| proto::Task {
        node: it.placement.map(|it| view::node_name(state, it.node)).unwrap_or_default(),
        reason: if it.placement.is_some() { "waiting for it to come up" } else { "waiting for a host with room" }
            .into(),
        ..task(state, "rehearse", image, model::Timestamp::default())
    });
    let fetching = image.replicas.iter().filter(|(_, replica)| image.is_listed() && **replica == ReplicaState::Wanted);
    let copy = |(node, _): (&model::NodeId, _)| proto::Task {
        node: view::node_name(state, *node),
        reason: "a host fetches a copy".into(),
        ..task(state, "copy", image, model::Timestamp::default())
    };
    let from_pool = state.storage_jobs().get(&model::JobId::Snapshot(image.id)).map(|job| {
        let root = state.pool_members(image).and_then(|all| Some(all.first()?.volume));
        let percent = root.and_then(|volume| telemetry.job_percent(job, volume));
        proto::Task {
            node: job.placement.map(|it| view::node_name(state, it.node)).unwrap_or_default(),
            progress: percent.map(|it| proto::Progress { step: "copying a disk".into(), percent: it.into() }),
            reason: if job.attempts > 0 { job.reason.to_string() } else { "it is copied from its storage pool".into() },
            ..task(state, "copy", image, image.created_at)
        }
    });
    rehearsal.into_iter().chain(from_pool).chain(fetching.map(copy)).collect()
}

/// Lists the nodes that are being emptied. They are no tenant's work.
fn drains(state: &State, tenant: Option<TenantId>) -> impl Iterator<Item = proto::Task> {
    state.nodes().values().filter(move |node| node.draining && tenant.is_none()).filter_map(|node| {
        let left = model::plan::moves::count_left_on(state, node.id);
        (left > 0).then(|| proto::Task {
            kind: "drain".into(),
            id: node.id.to_string(),
            name: node.name.clone(),
            node: node.name.clone(),
            reason: format!("VMs and volumes left on it: {left}"),
            since_millis: node.changed_at.0,
            ..Default::default()
        })
    })
}

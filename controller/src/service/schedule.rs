//! Backup schedules, of one machine and of all machines of a tenant.

use api::{error::ApiError, proto};
use model::{Command, Retention, Schedule, State, TenantCommand, TimeOfDay, TimeZone, Vm, VmCommand, calendar, level};

use super::{Service, call::Call, resolve, view, zone};
use crate::core::caller::Caller;

impl Service {
    pub(super) async fn vm_set_backup(&self, call: Call<proto::SetVmBackupRequest>) -> Result<proto::Vm, ApiError> {
        let (body, omitted) = (&call.body, &call.omitted);
        let asked = proto::SetBackupScheduleRequest {
            tenant: String::new(),
            time_of_day: body.time_of_day.clone(),
            zone: body.zone.clone(),
            weekdays: body.weekdays.clone(),
            every_millis: omitted.given("every_millis", body.every_millis),
            keep: omitted.given("keep", body.keep),
            full_every: omitted.given("full_every", body.full_every),
            keep_daily: body.keep_daily,
            keep_weekly: body.keep_weekly,
            keep_monthly: body.keep_monthly,
        };
        let zone = asked.zone.as_deref().map(zone::named).transpose()?;
        let make = |state: &State, caller: &Caller, body: &proto::SetVmBackupRequest| {
            let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?;
            let is_unchanged = asked == proto::SetBackupScheduleRequest::default() && state.follows_tenant(vm);
            if body.follow_tenant || (is_unchanged && state.knows(level::EVERYDAY)) {
                return Ok(Command::Vm(VmCommand::SetSchedule { vm: vm.id, schedule: None }));
            }
            let old = state.schedule_of(vm);
            // A machine's first time of day is in the zone of its tenant's schedule.
            let of_tenant =
                state.tenants().get(&vm.tenant).and_then(|tenant| Some(&tenant.backups.as_ref()?.at.as_ref()?.zone));
            let zone = zone
                .as_ref()
                .or(of_tenant.filter(|_| old.at.is_none() && old.last_zone.is_none() && asked.time_of_day.is_some()));
            Ok(Command::Vm(match amended(state, old, &asked, zone)? {
                Schedule { every_millis, keep, full_every, at: None, retention, last_zone: None }
                    if retention == Retention::default() && !state.knows(level::EVERYDAY) =>
                {
                    VmCommand::SetBackup { vm: vm.id, every_millis, keep, full_every }
                }
                schedule => VmCommand::SetSchedule { vm: vm.id, schedule: Some(schedule) },
            }))
        };
        let (_, index, reply) = self.change("SetVmBackup", &call, make).await?;
        self.vm_shown(index, reply).await
    }

    pub(super) async fn schedule_set(
        &self,
        call: Call<proto::SetBackupScheduleRequest>,
    ) -> Result<proto::BackupSchedule, ApiError> {
        let zone = call.body.zone.as_deref().map(zone::named).transpose()?;
        let make = |state: &State, caller: &Caller, body: &proto::SetBackupScheduleRequest| {
            let tenant = resolve::tenant(state, caller, &body.tenant)?;
            let schedule = amended(state, tenant.backups.clone().unwrap_or_default(), body, zone.as_ref())?;
            let makes_backups = schedule.at.is_some() || schedule.every_millis > 0;
            if !makes_backups && body.time_of_day.is_none() && body.every_millis.is_none() {
                return Err(lacks_time(&format!("tenant {} has no schedule yet", tenant.name)));
            }
            Ok(Command::Tenant(TenantCommand::SetSchedule {
                tenant: tenant.id,
                schedule: makes_backups.then_some(schedule),
            }))
        };
        let (_, index, _) = self.change("SetBackupSchedule", &call, make).await?;
        self.core.applied(index).await?;
        self.core.replica.read(|state| of_tenant(state, &call.caller, &call.body.tenant))
    }

    pub(super) async fn schedule_get(&self, call: Call<proto::TenantRef>) -> Result<proto::BackupSchedule, ApiError> {
        self.core.read(false.into(), |state| of_tenant(state, &call.caller, &call.body.tenant)).await?.0
    }
}

fn of_tenant(state: &State, caller: &Caller, name: &str) -> Result<proto::BackupSchedule, ApiError> {
    let tenant = resolve::tenant(state, caller, name)?;
    let shown = view::schedule(&tenant.backups.clone().unwrap_or_default(), true);
    Ok(proto::BackupSchedule { revision: state.revision(tenant), ..shown })
}

/// Changes in `old` what the request gives. `zone` is the one that it names.
fn amended(
    state: &State,
    old: Schedule,
    asked: &proto::SetBackupScheduleRequest,
    zone: Option<&TimeZone>,
) -> Result<Schedule, ApiError> {
    let about = |field: &'static str| move |why: String| ApiError::invalid(why).about(field);
    let weekdays =
        asked.weekdays.as_deref().map(|text| if text.trim().is_empty() { Ok(0) } else { calendar::weekdays_of(text) });
    let weekdays = weekdays.transpose().map_err(about("weekdays"))?;
    let (minute, every_millis) = match (asked.time_of_day.as_deref().map(str::trim), asked.every_millis) {
        (None, None) if old.at.is_none() && (zone.is_some() || weekdays.is_some()) => {
            return Err(lacks_time("a zone and weekdays belong to one"));
        }
        (None, None) => (old.at.as_ref().map(|at| at.minute), old.every_millis),
        (None | Some(""), every) => (None, every.unwrap_or(0)),
        (Some(time), None | Some(0)) => (Some(calendar::minute_of(time).map_err(about("time_of_day"))?), 0),
        (Some(_), Some(_)) => {
            return Err(about("every_millis")("a schedule has a time of day or an interval, but not both".into()));
        }
    };
    let (had_days, had_zone) =
        old.at.map_or((0, old.last_zone.unwrap_or_else(TimeZone::utc)), |at| (at.weekdays, at.zone));
    let keeps_zone = minute.is_none() && had_zone != TimeZone::utc() && state.knows(level::BASIS);
    Ok(Schedule {
        last_zone: keeps_zone.then(|| had_zone.clone()),
        every_millis,
        keep: asked.keep.unwrap_or(old.keep),
        full_every: asked.full_every.unwrap_or(old.full_every),
        at: minute.map(|minute| TimeOfDay {
            minute,
            weekdays: weekdays.unwrap_or(had_days),
            zone: zone.cloned().unwrap_or(had_zone),
        }),
        retention: Retention {
            daily: asked.keep_daily.unwrap_or(old.retention.daily),
            weekly: asked.keep_weekly.unwrap_or(old.retention.weekly),
            monthly: asked.keep_monthly.unwrap_or(old.retention.monthly),
        },
    })
}

fn lacks_time(why: &str) -> ApiError {
    ApiError::invalid(format!("the time of day is missing, but must be given, such as 02:30: {why}"))
        .about("time_of_day")
}

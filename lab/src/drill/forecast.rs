//! Tells what the loss of a host will cost before a drill causes it, and sets that beside what has become of each machine.

use api::{
    error::ApiError,
    proto::{GetRecoveryPlanRequest, RecoveryPlan},
};
use serde::Serialize;

use super::{
    ask::ask,
    report::{LossSeen, Report, seconds},
    stage::{Stage, note},
    timeline::Micros,
};

/// What has become of a machine that ran on the drill's host.
#[derive(Clone, Debug, Serialize)]
pub struct VmOutcome {
    pub vm: String,
    /// With its tenant.
    pub name: String,
    /// Its host at the end.
    pub node: String,
    /// From the fault until it was switched on again. `None` if it did not run at the end.
    pub outage_micros: Option<Micros>,
}

pub const HEADER: [&str; 6] = ["MACHINE", "FORECAST", "OUTCOME", ">OUTAGE", "FORECAST LOSS", "LOSS"];

/// Prints the forecast for the loss of `node`, and keeps it for the report.
pub async fn tell(stage: &mut Stage, node: &str) -> Result<(), ApiError> {
    let body = GetRecoveryPlanRequest { nodes: vec![node.into()], ..Default::default() };
    let plan = ask!(stage.client, get_recovery_plan, body)?;
    note(&format!("Forecast:\n{}\n", cli::commands::machines::recovery_plan::describe(&plan)));
    stage.forecast = Some(plan);
    Ok(())
}

/// Names each machine that has lost data although the forecast promised that it would not.
pub fn unforeseen_losses(plan: &RecoveryPlan, losses: &[LossSeen]) -> Vec<String> {
    let is_foreseen = |loss: &&LossSeen| {
        plan.vms.iter().find(|it| it.id == loss.vm).map_or(plan.more > 0, |it| it.data_loss != "none")
    };
    let unforeseen = losses.iter().filter(|it| !is_foreseen(it));
    unforeseen.map(|it| format!("{} has lost data, and the forecast did not say so", it.vm)).collect()
}

/// Returns a row under [`HEADER`] for each machine that has a forecast or an outcome.
pub fn rows(report: &Report) -> Vec<Vec<String>> {
    let forecasts = report.forecast.as_ref().map_or(&[][..], |it| &it.vms);
    let row = |id: &str, name: String, outcome: Option<&VmOutcome>| {
        let (forecast, none) = (forecasts.iter().find(|it| it.id == id), || "-".to_owned());
        let became = |it: &VmOutcome| match it.outage_micros {
            None => "is off".to_owned(),
            Some(0) => format!("ran on, on {}", it.node),
            Some(_) => format!("restarted on {}", it.node),
        };
        let loss = |_| match report.losses.iter().find(|it| it.vm == id).map(|it| it.window_millis) {
            None => "none".to_owned(),
            Some(None) => "its whole disk".into(),
            Some(Some(millis)) => format!("the last {}", seconds(millis * 1000)),
        };
        vec![
            name,
            forecast.map_or_else(none, |it| it.fate_text()),
            outcome.map_or_else(none, became),
            outcome.and_then(|it| it.outage_micros).map_or_else(none, seconds),
            forecast.map_or_else(none, |it| it.data_text()),
            outcome.map_or_else(none, loss),
        ]
    };
    let only_forecast = forecasts.iter().filter(|it| report.vms.iter().all(|vm| vm.vm != it.id));
    let outcomes = report.vms.iter().map(|it| row(&it.vm, it.name.clone(), Some(it)));
    outcomes.chain(only_forecast.map(|it| row(&it.id, format!("{}/{}", it.tenant, it.name), None))).collect()
}

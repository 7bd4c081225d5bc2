//! The numbers of machines, alerts and tasks.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use api::{error::ApiError, proto};
use hyper::{Response, StatusCode};

use super::Visit;
use crate::http::{self, Body};

/// Alerts and tasks take a look at every row. So all pages share an answer, for this many times its cost and within this limit.
const KEPT: (u32, Duration) = (200, Duration::from_secs(15));
/// Each answer and its end, by the user's role and tenant, and the tenant that is shown.
static ANSWERS: Mutex<BTreeMap<[String; 3], (Instant, String)>> = Mutex::new(BTreeMap::new());

pub(super) async fn of_top_bar(visit: &Visit<'_>) -> Result<Response<Body>, ApiError> {
    let (key, began) =
        ([&visit.user.role, &visit.user.tenant, visit.asked("tenant")].map(str::to_owned), Instant::now());
    let answers = || ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers().retain(|_, (end, _)| *end > began);
    let kept = answers().get(&key).cloned();
    let text = if let Some((_, text)) = kept {
        text
    } else {
        let asked = proto::ListRequest { consistency: Some(proto::Consistency { stale: true }), ..visit.listing() };
        let (alerts, tasks): (proto::ListAlertsReply, proto::ListTasksReply) =
            tokio::try_join!(visit.read("ListAlerts", asked.clone()), visit.read("ListTasks", asked))?;
        let running = tasks.tasks.iter().filter(|it| !it.failed).count() as u64 + tasks.more;
        let text =
            serde_json::json!({ "alerts": alerts.alerts.len() as u64 + alerts.more, "running": running }).to_string();
        answers().insert(key, (began + (began.elapsed() * KEPT.0).min(KEPT.1), text.clone()));
        text
    };
    Ok(http::response(StatusCode::OK, "application/json", text))
}

/// Returns the number of machines by their status. An empty status stands for all.
pub(super) async fn of_machines(visit: &Visit<'_>) -> Result<impl Fn(&str) -> u64 + use<>, ApiError> {
    let asked = proto::ListRequest { consistency: Some(proto::Consistency { stale: true }), ..visit.listing() };
    let all: proto::VmCounts = visit.read("CountVms", asked).await?;
    Ok(move |status: &str| {
        all.counts.iter().filter(|it| status.is_empty() || it.status == status).map(|it| it.count).sum()
    })
}

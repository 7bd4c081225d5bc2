//! Measures how long the forecasts of all hosts take, and what they cost writers.

use std::time::{Duration, Instant};

use api::{
    client::{Client, new_request_id},
    error::ApiError,
    proto::{CloudStatus, GetStatusRequest, Setting},
};
use serde::Serialize;
use testkit::{chance::Chance, cluster::Cluster, wait::Wait};

use super::{
    load::{self, Operation},
    store::{self, Store},
};

/// Sixteen writers with this pause give 500 writes a second.
const WRITERS: usize = 16;
const PAUSE: Duration = Duration::from_millis(32);
const ROUNDS: u64 = 2;

#[derive(Debug, Serialize)]
pub struct Forecasting {
    pub seconds: f64,
    /// The writers' p99 while no forecast is due, and while each controller makes them as often as it may.
    pub quiet_p99_millis: f64,
    pub busy_p99_millis: f64,
}

/// Waits until this controller's forecasts are of the present state.
pub(super) async fn until_current(client: &Client) -> anyhow::Result<()> {
    let began = Instant::now();
    let is_new = |age| u128::from(age) <= began.elapsed().as_millis();
    let is_current = async || status(client).await.is_ok_and(|it| it.forecast_age_millis.is_some_and(is_new));
    Wait::new("the forecasts are current", Duration::from_secs(600))
        .every(Duration::from_secs(1))
        .until(is_current)
        .await
}

async fn status(client: &Client) -> Result<CloudStatus, ApiError> {
    client.read(GetStatusRequest::default(), async |mut stub, it| stub.get_status(it).await).await
}

/// Alternates between times of this length without and with forecasts. A changed setting makes them due.
pub(super) async fn measure(cluster: &Cluster, client: &Client, time: Duration) -> anyhow::Result<Forecasting> {
    let stores = store::clients(cluster, super::CONNECTIONS)?;
    let (mut quiet, mut busy) = (load::histogram(), load::histogram());
    for round in 0..ROUNDS {
        until_current(client).await?;
        quiet.add(write(&stores, time).await)?;
        let change = async {
            for value in 0..time.as_secs().max(1) {
                let setting = Setting {
                    name: model::setting::TENANT_PARAMETERS.into(),
                    value: 10_000 + 1_000 * round + value,
                    ..Default::default()
                };
                client.mutate(new_request_id(), setting, async |mut stub, it| stub.set_setting(it).await).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            anyhow::Ok(())
        };
        let (written, changed) = tokio::join!(write(&stores, time), change);
        changed?;
        busy.add(written)?;
    }
    let [quiet_p99_millis, busy_p99_millis] = [quiet, busy].map(|it| it.value_at_quantile(0.99) as f64 / 1000.0);
    Ok(Forecasting {
        seconds: status(client).await?.forecast_duration_millis as f64 / 1000.0,
        quiet_p99_millis,
        busy_p99_millis,
    })
}

async fn write(stores: &[Store], time: Duration) -> hdrhistogram::Histogram<u64> {
    let end = Instant::now() + time;
    let writer = |number: usize| {
        load::paced_client(
            stores[number % stores.len()].clone(),
            Operation::Write,
            end,
            Chance::new(number as u64),
            PAUSE,
        )
    };
    futures::future::join_all((0..WRITERS).map(writer))
        .await
        .into_iter()
        .fold(load::histogram(), |all, (one, _)| all + one)
}

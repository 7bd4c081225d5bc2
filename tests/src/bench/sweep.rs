//! Makes every call through each interface, in a cloud and in one of ten times its size, and compares their CPU times.
//!
//! No list of calls is kept here. Changes come from `testkit/tour.txt`, reads from the HTTP routes, commands and EC2 actions from
//! the reference, and the console's pages from its links. So a new feature joins by itself.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::Result;
use serde::Serialize;
use testkit::tour::{self, Step};

use self::cloud::Cloud;
use super::tenant::FACTOR;

mod calls;
mod clients;
mod cloud;

/// Times that each read is made. The cheapest sample counts, because heartbeats and planners add their time to the others.
const READS: usize = 5;
/// The most that a call may cost at ten times the cloud, for a reply of the same size.
pub const MAX_GROWTH: f64 = 2.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Interface {
    Grpc,
    Http,
    Cli,
    Console,
    Ec2,
}

/// Each pair is the smaller cloud's figure, and the larger one's.
#[derive(Debug, Serialize)]
pub struct Cost {
    pub interface: Interface,
    pub what: String,
    /// CPU time of the controller. A command's own is included.
    pub millis: [f64; 2],
    pub reply_bytes: [usize; 2],
}

#[derive(Debug, Serialize)]
pub struct Sweep {
    pub machines: [usize; 2],
    /// The one that grows most comes first.
    pub costs: Vec<Cost>,
    /// Calls that were refused, and so have no figure.
    pub refused: BTreeMap<String, String>,
}

#[derive(Clone, Copy)]
struct Sample {
    cpu: Duration,
    reply_bytes: usize,
}

#[derive(Default)]
struct Tally {
    samples: BTreeMap<(Interface, String), [Vec<Sample>; 2]>,
    refused: BTreeMap<String, String>,
}

impl Cost {
    /// Returns the growth of the CPU time that the reply's growth does not explain.
    pub fn growth(&self) -> f64 {
        let [few, many] = self.reply_bytes.map(|bytes| bytes.max(1) as f64);
        self.millis[1] / self.millis[0] / (many / few).max(1.0)
    }
}

impl Tally {
    fn note(&mut self, interface: Interface, what: &str, side: usize, sample: Result<Sample>) {
        match sample {
            Ok(sample) => self.samples.entry((interface, what.into())).or_default()[side].push(sample),
            Err(error) => drop(self.refused.insert(format!("{interface:?} {what}"), format!("{error:#}"))),
        }
    }

    /// The clouds take turns, so that background load affects both.
    async fn repeat(
        &mut self,
        clouds: &[Cloud; 2],
        (interface, what): (Interface, &str),
        read: impl AsyncFn(&Cloud, usize) -> Result<Sample>,
    ) {
        for (side, cloud) in clouds.iter().enumerate().cycle().take(2 * READS) {
            let sample = read(cloud, side).await;
            let is_refused = sample.is_err();
            self.note(interface, what, side, sample);
            if is_refused {
                return;
            }
        }
    }

    fn into_sweep(self, machines: [usize; 2]) -> Sweep {
        let cost = |((interface, what), sides): (_, [Vec<Sample>; 2])| {
            let [few, many] = sides.map(|all| all.into_iter().min_by_key(|it| it.cpu));
            let both = [few?, many?];
            let (millis, reply_bytes) = (both.map(|it| 1000.0 * it.cpu.as_secs_f64()), both.map(|it| it.reply_bytes));
            Some(Cost { interface, what, millis, reply_bytes })
        };
        let mut costs: Vec<Cost> = self.samples.into_iter().filter_map(cost).collect();
        costs.sort_by(|a, b| b.growth().total_cmp(&a.growth()));
        let mut refused = self.refused;
        // A call that may come too late has its figure from another round.
        for cost in &costs {
            refused.remove(&format!("{:?} {}", cost.interface, cost.what));
        }
        Sweep { machines, costs, refused }
    }
}

/// `size` is the number of VMs, volumes, labels and rules in the smaller cloud. The tour is played `rounds` times through gRPC, and
/// as often through HTTP.
///
/// # Errors
/// When a cloud does not come up.
pub async fn measure(root: &Path, size: usize, rounds: usize) -> Result<Sweep> {
    let machines = [size, FACTOR * size];
    let clouds = [Cloud::new(&root.join("a"), machines[0]).await?, Cloud::new(&root.join("b"), machines[1]).await?];
    let mut tally = Tally::default();
    let interfaces = [Interface::Grpc, Interface::Http].into_iter().cycle().take(2 * rounds);
    for (round, interface) in (1..).zip(interfaces) {
        let steps = tour::steps(round, cloud::HOST, super::TENANT);
        eprintln!("  the sweep: round {round} of {}", 2 * rounds);
        for (at, step) in steps.iter().enumerate() {
            calls::play(&clouds, interface, step, &mut tally).await;
            // Later steps restore the backup that this one may have cancelled.
            if matches!(step, Step::Change(call, ..) if call.name() == "CancelVmCopy") {
                calls::play(&clouds, interface, &steps[at - 1], &mut tally).await;
            }
            // Here the tour's tenant has a resource of each kind.
            if round == 1 && matches!(step, Step::Place(place) if place == "changed") {
                calls::read_all(&clouds, &mut tally).await;
                clients::commands(&clouds, &mut tally).await?;
                clients::pages(&clouds, &mut tally).await?;
                clients::ec2_actions(&clouds, &mut tally).await?;
            }
        }
    }
    for cloud in clouds {
        cloud.stop().await?;
    }
    Ok(tally.into_sweep(machines))
}

//! The list of drills: what each does, what it needs, and where it may run.

use clap::ValueEnum;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    LeaderKill,
    LeaderTransfer,
    ControllerWipe,
    NodePower,
    NodePartition,
    AgentHang,
    DiskFull,
    ClockStep,
    BackupRestore,
    LostMajority,
    ControllerPartition,
}

/// A row of `trefoil drill list`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct About {
    pub drill: Kind,
    pub does: &'static str,
    pub needs: &'static str,
    /// Clouds that it may run on.
    pub runs_on: &'static str,
    #[serde(skip)]
    pub live: bool,
}

const UP: &str = "a cloud of `trefoil up`";
const UP_LIBVIRT: &str = "a cloud of `trefoil up` with libvirt";
const ANY: &str = "a cloud of `trefoil up`; a live one by parameter";

impl Kind {
    /// Returns the name as typed on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns true if an installed cloud stages and judges the drill by itself.
    pub fn is_run_by_cloud(self) -> bool {
        matches!(self, Self::LeaderKill | Self::ControllerPartition | Self::AgentHang | Self::NodePower)
    }

    pub fn about(self) -> About {
        let about = self.in_lab();
        match self {
            Self::LeaderKill | Self::NodePower => {
                About { runs_on: "a cloud of `trefoil up`; a live one that allows drills", ..about }
            }
            Self::AgentHang => {
                About { runs_on: "a cloud of `trefoil up` with libvirt; a live one that allows drills", ..about }
            }
            _ => about,
        }
    }

    fn in_lab(self) -> About {
        let row = |does, needs, runs_on| About { drill: self, does, needs, runs_on, live: false };
        match self {
            Self::LeaderKill => {
                row("ends the leading controller as kill -9 does, later starts it again", "3 voters that agree", UP)
            }
            Self::ControllerPartition => row(
                "drops all that the leading controller sends to other machines",
                "3 voters that agree",
                "a live cloud that allows drills",
            ),
            Self::LeaderTransfer => {
                About { live: true, ..row("hands leadership to another controller", "3 voters that agree", ANY) }
            }
            Self::ControllerWipe => row(
                "kills a controller that follows, destroys its data, and joins it anew under a new id",
                "3 voters that agree",
                UP,
            ),
            Self::NodePower => row(
                "cuts the power of the host that runs most machines, later switches it on",
                "3 voters, 2 hosts, a machine that moves when its host is lost",
                UP,
            ),
            Self::NodePartition => row(
                "pulls the network cable of the host that runs most machines, later plugs it in",
                "as node-power",
                UP_LIBVIRT,
            ),
            Self::AgentHang => row(
                "stops the agent of the host that runs most machines with SIGSTOP, later lets it go on; the guests run on",
                "as node-power",
                UP_LIBVIRT,
            ),
            Self::DiskFull => row(
                "lets no file of a following controller grow (a limit of the kernel: EFBIG in place of ENOSPC), so that \
                 it stops; later starts it without",
                "3 voters that agree",
                UP,
            ),
            Self::ClockStep => row(
                "puts the leader's wall clock an hour forward, then an hour behind the true time, later starts it without",
                "3 voters that agree, the package libfaketime",
                UP,
            ),
            Self::BackupRestore => About {
                live: true,
                ..row(
                    "boots the newest backup of each named machine, apart from all networks",
                    "a machine with a backup",
                    ANY,
                )
            },
            Self::LostMajority => row(
                "kills all controllers but one for ever and destroys their data; the one that is left goes on alone, \
                 others join it, and an old voter must not come back",
                "3 voters that agree, no rebuilding that is still open",
                UP,
            ),
        }
    }

    /// Returns true if the fault hits a host, so that there must be machines to recover.
    pub fn hits_a_host(self) -> bool {
        matches!(self, Self::NodePower | Self::NodePartition | Self::AgentHang)
    }

    /// Returns true if the drill needs hosts with network cables and guest processes of their own.
    pub fn takes_libvirt(self) -> bool {
        matches!(self, Self::NodePartition | Self::AgentHang)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The match has no default, so a new drill does not compile before it names its test.
    #[test]
    fn each_drill_is_tested_on_a_cloud_that_lacks_what_it_proves() {
        for kind in Kind::value_variants() {
            let file = match kind {
                Kind::AgentHang | Kind::ControllerPartition => "src/accept/servers/drills.sh",
                Kind::LeaderKill
                | Kind::LeaderTransfer
                | Kind::ControllerWipe
                | Kind::NodePower
                | Kind::NodePartition
                | Kind::DiskFull
                | Kind::ClockStep
                | Kind::BackupRestore
                | Kind::LostMajority => "tests/drill/lacking.rs",
            };
            let tests = std::fs::read(format!("{}/../tests/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let name = format!("{}_fails_", kind.name().replace('-', "_"));
            assert!(String::from_utf8_lossy(&tests).contains(&name), "{file} has no test {name}…");
        }
    }
}

//! Feature levels: a feature is used only after every controller and agent supports it.
//!
//! A controller supports the levels [`OLDEST`] to [`LATEST`]. The cloud's level is stored in the state. Only a log entry
//! ([`crate::CloudCommand::RaiseLevel`]) raises it, after every controller and agent has announced support for the new level. An
//! agent announces its level in its hello, and gets no session if that is below the cloud's level. A command above the cloud's
//! level is never proposed, so no member finds an unreadable entry in its log. A controller that does not support the cloud's
//! level does not start.
//!
//! | level | since | what it adds |
//! | --- | --- | --- |
//! | 1 | 0.1.0 | the beginning |
//! | 2 | 0.1.0 | hosts' surveys, fixed virtual hardware, disk limits, failed destinations, the cause of a first failed start; billed disks and sizes; disks set aside in the quota; references and names guarded by `apply`; pairs of directors that change roles; volumes and storage pools; kinds of hardware, ISO images, devices that change while a guest runs, clones, free sizes, stored keys, backups by the calendar; labels, access keys, key pairs, subnets and their routes, target groups, launch templates, scaling groups |
//! | 3 | 0.2.0 | entries carry their sender's token and what their command was built from; revisions; refusals with a cause; tokens end with their maker; copies on lost hosts are made again; what hosts have not applied; addresses that wait for their former host; outages and exact weights in bills; backups with volumes and all settings; schedules of volumes; more options in templates; CPU flags, address bits and device classes; notifications, updates, drills and moves by load; the off-site store; refreshes of scaling groups; archived use, compressed backups, subclusters, assignments that outlast a session |
//! | 4 | 0.3.0 | a disk is kept until its VM is placed elsewhere; silent hosts count towards the pause of recovery; assignments say that a VM has run; more kinds of alerts, and a severity for each alert; codes for reasons, and wording outside the hash; suspended tenants, changes of users, names of load balancers in DNS; data disks in Ceph, renamed volumes, what Ceph reports of itself |
//!
//! Levels 1 to 3 are released, and so frozen, with each text that `apply` stores at them (ADR 0127): a released controller announces
//! level 3, yet cannot read a command or a table that is added to it later. What is new goes into level 4.
//!
//! A new optional field at the end of a row, command or message can be read at any level (see [`crate::format`]). *Setting* it
//! needs a new level if a version that does not know the field would behave differently.

/// The lowest feature level that this version can work at, which is the level of the previous version.
pub const OLDEST: u32 = 1;
/// The highest level that this version knows.
pub const LATEST: u32 = 4;

/// The level that adds hosts' surveys and all that builds on them (ADR 0081, 0082).
pub const HARDWARE: u32 = 2;

/// The level that lets a pair of directors change roles, and a load balancer give up a server that it created (ADR 0090).
pub const BALANCING: u32 = 2;

/// The level from which `apply` guards all references and shared names (ADR 0087).
pub const REFERENCES: u32 = 2;

/// The level that bills disks and the size that a guest has, and counts disks that are set aside (ADR 0088).
pub const BILLING: u32 = 2;
/// The level that adds volumes and storage pools (ADR 0094).
pub const VOLUMES: u32 = 2;
/// The level that adds kinds of hardware, ISO images, devices that change while a guest runs, clones, free sizes, stored keys, and
/// backups by the calendar (ADR 0099 to 0101).
pub const EVERYDAY: u32 = 2;
/// The level that adds labels, and the nouns that the EC2-compatible endpoint needs (ADR 0108 to 0114).
pub const AUTOMATION: u32 = 2;
/// The level at which `apply` checks an entry's [`crate::Basis`], and refusals carry their cause (ADR 0116).
pub const BASIS: u32 = 3;
/// The level at which hosts say what they have not applied and when guests were off, and weights are exact (ADR 0119, 0120).
pub const APPLIED: u32 = 3;
/// The level at which a backup has its machine's volumes and all its settings (ADR 0121).
pub const WHOLE_BACKUPS: u32 = 3;
/// The level that adds CPU flags, address bits, options for Windows, and device classes (ADR 0122).
pub const DEVICES: u32 = 3;
/// The level that adds notifications, downtimes, runs over hosts, and moves by load (ADR 0123).
pub const UNATTENDED: u32 = 3;
/// The level that adds the off-site store (ADR 0124).
pub const OFFSITE: u32 = 3;
/// The level that adds refreshes of scaling groups, and more metadata (ADR 0125).
pub const STACKS: u32 = 3;
/// The level that adds archived use, compressed backups, subclusters, and assignments that outlast a session (ADR 0126).
pub const SIZES: u32 = 3;
/// The level that keeps disks through partial failures, and reports those (ADR 0128).
pub const PARTIAL_FAILURES: u32 = 4;
/// The level that can reserve capacity for the loss of a host (ADR 0137).
pub const FORECASTS: u32 = 4;

/// The level from which reasons and refusals count in the hash by their codes (ADR 0129).
pub const REASON_CODES: u32 = 4;

/// The level that adds practice restores, records which points a restored cloud descends from, and retries the readers of a damaged
/// off-site file (ADR 0139).
pub const RESTORES: u32 = 4;

/// The level that suspends tenants, changes users, and ends rights with their reason (ADR 0131).
pub const ACCOUNTS: u32 = 4;
/// The level that gives load balancers a domain, and lets a scaling group retry a refused launch (ADR 0132).
pub const KUBERNETES: u32 = 4;
/// The level that changes networks, and adds UDP listeners and the drain of a listener's former targets (ADR 0142).
pub const TRAFFIC: u32 = 4;
/// The level that encrypts tunnels, and adds virtual IPs and guests as routers (ADR 0143, 0144).
pub const TUNNELS: u32 = 4;
/// The level that puts data disks into their VM's pool, renames and moves volumes, records what Ceph reports, and hands
/// out the keys of a Ceph that `setup` has made (ADR 0133, 0134).
pub const CEPH_DISKS: u32 = 4;
/// The level at which backups of volumes may be increments, off-site files share pieces, and a volume can be reverted (ADR 0140,
/// 0141).
pub const INCREMENTS: u32 = 4;
/// The level at which updates and scaling groups check their results, and deliveries are kept for each address (ADR 0135, 0136).
pub const CHECKED_AUTOMATION: u32 = 4;
/// The level at which a drill records when its fault began and what became of each VM, and can limit outages (ADR 0138).
pub const DRILLS: u32 = 4;
/// The level at which a guest that its host has restarted is charged from that start, not from the report (ADR 0120).
pub const LATE_STARTS: u32 = 4;

impl crate::State {
    /// Returns whether the cloud has reached a feature level.
    pub fn knows(&self, level: u32) -> bool {
        self.quorum().level >= level
    }
}

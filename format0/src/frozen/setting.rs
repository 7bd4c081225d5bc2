//! The settings, with defaults and ranges.

pub struct Setting {
    pub name: &'static str,
    pub default: u64,
    pub min: u64,
    pub max: u64,
}

const fn setting(name: &'static str, default: u64, min: u64, max: u64) -> Setting {
    Setting { name, default, min, max }
}

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

pub const WEIGHT_CPU: &str = "weight-cpu";
pub const WEIGHT_MEMORY: &str = "weight-memory";
pub const WEIGHT_DISK: &str = "weight-disk";
pub const OVERCOMMIT_CPU: &str = "overcommit-cpu-permille";
pub const OVERCOMMIT_MEMORY: &str = "overcommit-memory-permille";
pub const OVERCOMMIT_DISK: &str = "overcommit-disk-permille";
pub const IMAGE_REPLICAS: &str = "image-replicas";
pub const BACKUP_FULL_EVERY: &str = "backup-full-every";
pub const BILL_RUNNING: &str = "bill-running-permille";
pub const BILL_SUSPENDED: &str = "bill-suspended-permille";
pub const BILL_STOPPED: &str = "bill-stopped-permille";
pub const BILL_IMAGE: &str = "bill-image-milli-per-gib";
pub const BILL_IMAGE_TIER: &str = "bill-image-tier-gib";
pub const BILL_IMAGE_ABOVE: &str = "bill-image-above-tier-permille";
pub const CREATE_DEADLINE: &str = "create-deadline-millis";
pub const CHANGE_DEADLINE: &str = "change-deadline-millis";
pub const MIGRATE_DEADLINE: &str = "migrate-deadline-millis";
pub const MOVES_AT_ONCE: &str = "moves-at-once";
pub const DELETE_DEADLINE: &str = "delete-deadline-millis";
pub const VM_ATTEMPTS: &str = "vm-attempts";
pub const NODE_SILENCE: &str = "node-silence-millis";
pub const BRAKE_WINDOW: &str = "brake-window-millis";
pub const BRAKE_SHARE: &str = "brake-share-permille";
pub const BRAKE_COUNT: &str = "brake-count";
pub const TENANT_TAGS: &str = "tenant-tags";
pub const REQUEST_MEMORY: &str = "request-memory-millis";
pub const REQUEST_COUNT: &str = "request-memory-count";

pub const MOST_FULL_EVERY: u64 = 32;

pub const SETTINGS: &[Setting] = &[
    setting(WEIGHT_CPU, 1, 0, 1000),
    setting(WEIGHT_MEMORY, 1, 0, 1000),
    setting(WEIGHT_DISK, 1, 0, 1000),
    setting(OVERCOMMIT_CPU, 4000, 100, 64_000),
    setting(OVERCOMMIT_MEMORY, 1000, 100, 4000),
    setting(OVERCOMMIT_DISK, 2000, 100, 16_000),
    setting(IMAGE_REPLICAS, 2, 1, 9),
    setting(BACKUP_FULL_EVERY, 7, 1, MOST_FULL_EVERY),
    setting(BILL_RUNNING, 1000, 0, 10_000),
    setting(BILL_SUSPENDED, 500, 0, 10_000),
    setting(BILL_STOPPED, 100, 0, 10_000),
    setting(BILL_IMAGE, 100, 0, 1_000_000),
    setting(BILL_IMAGE_TIER, 100, 1, 1_000_000),
    setting(BILL_IMAGE_ABOVE, 500, 0, 1000),
    setting(CREATE_DEADLINE, 10 * MINUTE, 1000, DAY),
    setting(CHANGE_DEADLINE, 3 * MINUTE, 1000, DAY),
    setting(MIGRATE_DEADLINE, 60 * MINUTE, 1000, DAY),
    setting(MOVES_AT_ONCE, 2, 1, 64),
    setting(DELETE_DEADLINE, 2 * MINUTE, 1000, DAY),
    setting(VM_ATTEMPTS, 5, 1, 100),
    setting(NODE_SILENCE, 2000, 500, DAY),
    setting(BRAKE_WINDOW, 10 * MINUTE, 1000, DAY),
    setting(BRAKE_SHARE, 200, 0, 1000),
    setting(BRAKE_COUNT, 3, 1, 10_000),
    setting(TENANT_TAGS, 100_000, 0, 10_000_000),
    setting(REQUEST_MEMORY, 60 * MINUTE, MINUTE, DAY),
    setting(REQUEST_COUNT, 200_000, 1000, 10_000_000),
];

pub const BILLED_BY: &[&str] =
    &[BILL_RUNNING, BILL_SUSPENDED, BILL_STOPPED, BILL_IMAGE, BILL_IMAGE_TIER, BILL_IMAGE_ABOVE];

pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|s| s.name == name)
}

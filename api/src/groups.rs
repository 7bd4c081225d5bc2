//! The groups by which the console's menu, the help and the reference are ordered.

/// The first part of a page's address, and its name.
pub type Page = (&'static str, &'static str);

pub struct Group {
    pub heading: &'static str,
    /// By blanks.
    pub commands: &'static str,
    /// The entries of the menu. Each has its own page first, and then its further tabs.
    pub entries: &'static [&'static [Page]],
}

/// The heading of the pages that are about all tenants.
pub const CLOUD: &str = "Cloud";

pub const GROUPS: [Group; 7] = [
    Group {
        heading: "Start here",
        commands: "up down setup doctor login alert task watch audit receiver",
        entries: &[
            &[("", "Overview")],
            &[("activity", "Activity"), ("tasks", "Tasks"), ("notifications", "Notifications")],
        ],
    },
    Group {
        heading: "Compute",
        commands: "vm image flavor device-class scaling-group launch-template",
        entries: &[
            &[("vms", "Machines"), ("top", "Heaviest machines"), ("device-classes", "Device classes")],
            &[("images", "Images")],
            &[("scaling-groups", "Scaling groups"), ("launch-templates", "Launch templates")],
        ],
    },
    Group {
        heading: "Storage",
        commands: "volume backup snapshot",
        entries: &[&[("volumes", "Volumes")], &[("backups", "Backups")]],
    },
    Group {
        heading: "Network",
        commands: "network subnet route-table gateway floating-ip security-group lb target-group",
        entries: &[
            &[("networks", "Networks"), ("subnets", "Subnets"), ("floating-ips", "Floating IPs")],
            &[("security-groups", "Security groups")],
            &[("load-balancers", "Load balancers"), ("target-groups", "Target groups")],
        ],
    },
    Group {
        heading: "Account",
        commands: "user token ssh-key key-pair access-key bill invoice price parameter label",
        entries: &[
            &[
                ("access", "Access"),
                ("ssh-keys", "Your SSH keys"),
                ("key-pairs", "Shared key pairs"),
                ("access-keys", "Access keys for AWS tools"),
            ],
            &[("bill", "Bill"), ("prices", "Flavors and prices")],
            &[("api", "API"), ("parameters", "Parameters"), ("labels", "Labels")],
        ],
    },
    Group {
        heading: CLOUD,
        commands: "node recovery quarantine drill storage-pool offsite tenant quorum authority setting",
        entries: &[
            &[
                ("nodes", "Nodes"),
                ("recovery", "Recovery"),
                ("quarantine", "Quarantine"),
                ("node-runs", "Updates and drills"),
            ],
            &[("storage-pools", "Storage pools"), ("offsite", "Off-site store")],
            &[("tenants", "Tenants")],
            &[("quorum", "Quorum")],
            &[("settings", "Settings")],
        ],
    },
    Group { heading: "On this machine", commands: "controller agent lab completion man", entries: &[] },
];

/// The groups of the verbs of `vm`.
pub const OF_VM: [Group; 6] = [
    verbs("Everyday", "create list show console stats top history clone import set delete"),
    verbs("Power", "start stop reboot suspend resume"),
    verbs("Hardware and guest", "resize hardware cloud-init user-data metadata set-password"),
    verbs("Disks", "add-disk grow-disk remove-disk move-disk disk-limit cdrom boot-order"),
    verbs("Network", "security-groups add-nic remove-nic rate"),
    verbs("Placement and recovery", "migrate pin explain recovery recover delete-set-aside"),
];

const fn verbs(heading: &'static str, commands: &'static str) -> Group {
    Group { heading, commands, entries: &[] }
}

/// Returns the groups of a command's subcommands; none if those are few.
pub fn below(command: &str) -> &'static [Group] {
    match command {
        "trefoil" => &GROUPS,
        "vm" => &OF_VM,
        _ => &[],
    }
}

//! The rules for the options, cards and tombstones of machines.

use super::{Row, Rule::*};

pub(super) fn rows() -> Vec<Row> {
    vec![
        ("CreateVm", "name", Means("its long id")),
        ("CreateVm", "subnet", Means("that of its address, or the network's default one")),
        ("CreateVm", "floating_ip", Means("as its subnet says")),
        ("CreateVm", "key_pair user_data_base64 new_volumes", Means("none")),
        ("CreateVm", "protected metadata.off metadata.tokens_optional", Means("no")),
        ("CreateVm", "metadata", Means("on, and only with tokens")),
        ("CreateVm", "metadata.hop_limit", Means("1")),
        ("CreateVm", "least_count", Means("all or none")),
        ("SetVmOptions", "metadata_off tokens_optional hop_limit user_data_base64", Kept),
    ]
}

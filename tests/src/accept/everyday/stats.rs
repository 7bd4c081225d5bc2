//! Use over time: the bottlenecks of real guests, and what the series cost in a large cloud.

use futures::FutureExt;

use crate::accept::Line;

mod causes;
pub(crate) mod scale;

pub use causes::named;

pub fn lines() -> Vec<Line> {
    vec![
        Line {
            what: "A guest that burns CPU, one that is throttled on its disk, one on a crowded host",
            bar: "'vm stats' names each cause",
            attempt: || async { named() }.boxed_local(),
        },
        Line {
            what: "At 20,000 machines: a machine's page with a day of graphs",
            bar: "p99 at most 100 ms",
            attempt: || scale::page().boxed_local(),
        },
        Line {
            what: "At 20,000 machines: keeping the series",
            bar: "at most 3 % of a core more on a controller, and 256 KiB of disk for a machine",
            attempt: || scale::keeping().boxed_local(),
        },
    ]
}

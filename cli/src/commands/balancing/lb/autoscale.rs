//! `trefoil lb autoscale`: runs an autoscaler outside the controllers, and prints what it asks for.

use std::time::Duration;

use api::{autoscale::Autoscaler, error::ApiError, scaling::Ask};
use serde_json::json;

use crate::context::Context;

/// Runs until it is stopped.
///
/// # Errors
/// When nothing can be printed any more.
pub async fn run(window: Duration, grace: Duration, context: &Context) -> Result<(), ApiError> {
    for (field, time) in [("window", window), ("grace", grace)] {
        if !(1..=86_400).contains(&time.as_secs()) {
            return Err(ApiError::invalid(format!("{field} is '{time:?}', but must be from a second to a day")));
        }
    }
    let mut autoscaler = Autoscaler::new(context.client.clone(), context.tenant.clone(), window, grace);
    let pause = format!("{:.1} s", autoscaler.pause().as_secs_f64());
    context.print(&json!({ "looks_every": pause }), || format!("looks every {pause} at load balancers that scale"))?;
    loop {
        match autoscaler.round().await {
            Ok(requests) => {
                for asked in requests {
                    let mut shown = match &asked.ask {
                        Ask::Grow(by) => json!({ "add": by }),
                        Ask::Remove(vm) => json!({ "remove": vm }),
                        Ask::GiveUp(vm) => json!({ "remove": vm, "failed": true }),
                    };
                    let refused = asked.refusal.as_ref().map(ApiError::to_string);
                    (shown["lb"], shown["refused"]) = (json!(asked.balancer.id), json!(refused));
                    context.print(&shown, || asked.to_string())?;
                }
            }
            Err(error) => {
                let text = error.to_string();
                context.print(&json!({ "error": text }), || format!("the cloud cannot be seen: {text}"))?;
            }
        }
        tokio::time::sleep(autoscaler.pause()).await;
    }
}

//! `trefoil lb`: load balancers.

use std::{path::PathBuf, time::Duration};

use api::{
    error::ApiError,
    proto::{
        Balancer, BalancerRequest, BalancerServer, BalancerServerRequest, NamedRef, ScaleBalancerRequest, Scaling,
    },
};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::{
    context::{Context, change, delete, list, read},
    output::{self, Rows},
    quantity::{duration, duration_text},
};

use super::vm::{read_text, ssh_key};

mod autoscale;

#[derive(Debug, Subcommand)]
pub enum LbCommand {
    /// Creates a load balancer: one address whose TCP connections are spread over machines of its network
    ///
    /// Whoever reaches it reaches its servers, whatever their security groups say, and servers see its address as the caller's. It
    /// is a machine named lb-NAME: a floating IP can lead to that, and security groups of its own say who may call.
    #[command(after_help = "Example:\n  trefoil lb create shop --network blue --port 80:8080 --check http:/health")]
    Create {
        /// Name
        name: String,
        /// Network of its servers
        #[arg(long)]
        network: String,
        #[command(flatten)]
        options: Options,
        /// Flavor of the machine that spreads the connections
        #[arg(long, default_value = "tiny")]
        flavor: String,
    },
    /// Changes ports, check or drain time; without an option nothing
    #[command(after_help = "Example:\n  trefoil lb set shop --drain 5m")]
    Set {
        #[command(flatten)]
        lb: Named,
        #[command(flatten)]
        options: Options,
    },
    /// Lists load balancers
    #[command(after_help = "Example:\n  trefoil lb list")]
    List,
    /// Shows one, with the state and the connections of each server
    #[command(after_help = "Example:\n  trefoil lb show shop")]
    Show(Named),
    /// Adds machines as servers, or changes their weight; nothing changes inside them
    #[command(after_help = "Example:\n  trefoil lb add shop web-1 web-2")]
    Add {
        #[command(flatten)]
        lb: Named,
        /// Machines, names or ids
        #[arg(required = true)]
        vms: Vec<String>,
        /// Share of new connections beside the other servers' weights, 1 to 100
        #[arg(long, default_value_t = 1)]
        weight: u32,
    },
    /// Removes servers: they get no new connections, and keep the open ones for the drain time
    #[command(after_help = "Example:\n  trefoil lb remove shop web-2")]
    Remove {
        #[command(flatten)]
        lb: Named,
        /// Machines, names or ids
        #[arg(required = true)]
        vms: Vec<String>,
        /// Break open connections off
        #[arg(long)]
        now: bool,
    },
    /// Has servers created and deleted by their load, while 'lb autoscale' runs
    #[command(
        after_help = "Example:\n  trefoil lb scale shop --min 2 --max 8 --cpu 60 --image debian --flavor small --user-data web.yaml"
    )]
    Scale(ScaleArgs),
    /// Creates and deletes servers by their load, until it is stopped; one that runs beside each controller is enough
    ///
    /// It sees and asks what any client can. Two at once do what one does.
    #[command(after_help = "Example:\n  trefoil lb autoscale --window 2m")]
    Autoscale {
        /// Time for which the load must be high before servers are added; it must be low for five times as long
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1m")]
        window: Duration,
    },
    /// Deletes a load balancer with the servers that it created; the others stay
    #[command(after_help = "Example:\n  trefoil lb delete shop")]
    Delete(Named),
    /// Sets the image that load balancers are made from, which 'image/build.sh --director' builds (operators)
    #[command(after_help = "Example:\n  trefoil lb image director")]
    Image {
        /// Name or id
        image: String,
    },
}

#[derive(Debug, Args)]
pub struct Named {
    /// Load balancer, name or id
    lb: String,
}

#[derive(Debug, Args)]
pub struct ScaleArgs {
    #[command(flatten)]
    lb: Named,
    /// Stop creating and deleting servers; those that are there stay
    #[arg(long, conflicts_with_all = ["min", "max", "cpu", "image"])]
    off: bool,
    /// Fewest servers
    #[arg(long, default_value_t = 1)]
    min: u32,
    /// Most servers
    #[arg(long, default_value_t = 4)]
    max: u32,
    /// Use of the servers' CPUs to aim at, in percent
    #[arg(long, default_value_t = 60)]
    cpu: u32,
    /// Image of new servers
    #[arg(long, required_unless_present = "off", default_value = "", hide_default_value = true)]
    image: String,
    /// Flavor of new servers
    #[arg(long, default_value = "tiny")]
    flavor: String,
    /// File with cloud-init user data for new servers
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// Public key for new servers, or a file that holds it; can be given several times
    #[arg(long = "ssh-key", value_name = "KEY")]
    ssh_keys: Vec<String>,
    /// Security groups of new servers
    #[arg(long = "security-group", value_delimiter = ',', value_name = "GROUP")]
    security_groups: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Options {
    /// TCP port, or PORT:SERVER_PORT; can be given several times [default: 80, or unchanged]
    #[arg(long = "port", value_delimiter = ',', value_name = "PORT")]
    ports: Vec<String>,
    /// How a server shows that it works: tcp, or http:/PATH for status 200 [default: tcp, or unchanged]
    #[arg(long)]
    check: Option<String>,
    /// Time that a server has to finish its connections when it is removed [default: 1m, or unchanged]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    drain: Option<Duration>,
}

impl Options {
    fn request(self, tenant: String, name: String) -> BalancerRequest {
        let drain_millis = self.drain.map(|drain| u64::try_from(drain.as_millis()).unwrap_or(u64::MAX));
        BalancerRequest { tenant, name, ports: self.ports, check: self.check, drain_millis, ..Default::default() }
    }
}

pub async fn run(command: LbCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    match command {
        LbCommand::Create { name, network, mut options, flavor } => {
            if options.ports.is_empty() {
                options.ports.push("80".into());
            }
            let body = BalancerRequest { network, flavor, ..options.request(tenant, name) };
            print(context, &change!(context, create_balancer, body)?)
        }
        LbCommand::Set { lb, options } => {
            print(context, &change!(context, set_balancer, options.request(tenant, lb.lb))?)
        }
        LbCommand::List => list(context).await,
        LbCommand::Show(lb) => {
            let body = NamedRef { tenant, name: lb.lb, stale: context.stale };
            let shown = read!(context, get_balancer, body)?;
            output::label(context.format, shown.read_at.as_ref());
            context.print(&shown, || page(&shown))
        }
        LbCommand::Add { lb, vms, weight } => {
            let body = BalancerServerRequest { tenant, name: lb.lb, vms, weight, now: false };
            print(context, &change!(context, join_balancer, body)?)
        }
        LbCommand::Remove { lb, vms, now } => {
            let body = BalancerServerRequest { tenant, name: lb.lb, vms, weight: 0, now };
            print(context, &change!(context, leave_balancer, body)?)
        }
        LbCommand::Scale(args) => {
            let body = ScaleBalancerRequest {
                tenant,
                name: args.lb.lb,
                off: args.off,
                min: args.min,
                max: args.max,
                cpu_percent: args.cpu,
                image: args.image,
                flavor: args.flavor,
                ssh_keys: args.ssh_keys.iter().map(|key| ssh_key(key)).collect::<Result<_, _>>()?,
                user_data: args.user_data.as_deref().map_or(Ok(String::new()), read_text)?,
                security_groups: args.security_groups,
            };
            print(context, &change!(context, scale_balancer, body)?)
        }
        LbCommand::Autoscale { window } => autoscale::run(window, context).await,
        LbCommand::Delete(Named { lb }) => delete!(context, delete_balancer, lb),
        LbCommand::Image { image } => {
            change!(context, set_balancer_image, context.named(image.clone()))?;
            context.print(&json!({ "image": image }), || format!("load balancers are made from '{image}'"))
        }
    }
}

fn print(context: &Context, lb: &Balancer) -> Result<(), ApiError> {
    context.print(lb, || {
        let servers = if lb.servers.len() == 1 { "1 server".into() } else { format!("{} servers", lb.servers.len()) };
        format!("{} '{}' at {} port {}, {servers}", lb.id, lb.name, lb.address, lb.ports.join(", "))
    })
}

fn page(lb: &Balancer) -> String {
    let director = if lb.node.is_empty() { lb.status.clone() } else { format!("{} on {}", lb.status, lb.node) };
    let head = output::details(
        &[
            ("load balancer", format!("{} '{}'", lb.id, lb.name)),
            ("address", format!("{} in network '{}'", lb.address, lb.network)),
            ("ports", lb.ports.join(", ")),
            ("check", lb.check.clone()),
            ("drain time", duration_text(lb.drain_millis)),
            ("director", format!("'{}' {director}", lb.director)),
            ("scaling", lb.scaling.as_ref().map(scaling_text).unwrap_or_default()),
        ],
        None,
    );
    let row = |server: &BalancerServer| {
        vec![
            server.vm.clone(),
            server.node.clone(),
            server.address.clone(),
            server.weight.to_string(),
            server.state.clone(),
            server.connections.to_string(),
        ]
    };
    let servers =
        Rows::new(&["SERVER", "NODE", "ADDRESS", ">WEIGHT", "STATE", ">CONNECTIONS"], lb.servers.iter().map(row));
    format!("{head}\n\n{}", servers.render(None))
}

fn scaling_text(scaling: &Scaling) -> String {
    let Scaling { min, max, cpu_percent, image, flavor } = scaling;
    format!("{min} to {max} servers for {cpu_percent} % CPU, new ones from image '{image}', flavor '{flavor}'")
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_balancers, balancers);
    let row = |lb: &Balancer| {
        vec![
            lb.id.clone(),
            lb.name.clone(),
            lb.address.clone(),
            lb.ports.join(","),
            lb.servers.len().to_string(),
            lb.status.clone(),
        ]
    };
    context.print(&reply, || {
        Rows::new(&["ID", "NAME", "ADDRESS", "PORTS", ">SERVERS", "DIRECTOR"], reply.balancers.iter().map(row))
            .of_tenants(reply.balancers.iter().map(|lb| lb.tenant.as_str()))
            .render(None)
    })
}

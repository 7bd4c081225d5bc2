//! `trefoil receiver`: where alerts are sent.

use api::{
    error::ApiError,
    proto::{ConfirmReceiverRequest, CreateReceiverRequest, Receiver, ReceiverRef},
};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;

use crate::{
    commands::text_or_file,
    context::{Context, change, read},
    output::{Rows, printable},
};

#[derive(Debug, Subcommand)]
pub enum ReceiverCommand {
    /// Creates a receiver; an operator's gets all alerts, and a tenant admin's those of the tenant
    ///
    /// A new receiver is told the alerts that are open.
    #[command(after_help = "Examples:
  trefoil receiver create ops --mail ops@example.org --smtp smtps://cloud@mail.example.org --password @file
  trefoil receiver create pager --webhook https://pager.example.org/hook --secret @file --only critical
  trefoil receiver create chat --webhook @url --format teams")]
    Create(Box<CreateArgs>),
    /// Lists receivers, with their waiting messages
    #[command(after_help = "Example:\n  trefoil receiver list")]
    List,
    /// Sends a test message from each controller, and prints the server's answers
    #[command(after_help = "Example:\n  trefoil receiver test ops")]
    Test(Named),
    /// Confirms a tenant's mail address, with the code that was sent to it
    #[command(after_help = "Example:\n  trefoil receiver confirm team 4f1c09a7be32")]
    Confirm {
        #[command(flatten)]
        receiver: Named,
        /// Code from the mail
        code: String,
    },
    /// Deletes a receiver, and the messages that wait for it
    #[command(after_help = "Example:\n  trefoil receiver delete ops")]
    Delete(Named),
}

#[derive(Debug, Args)]
pub struct Named {
    /// Name of the receiver
    name: String,
    /// For operators: a receiver of this tenant, not one of their own
    #[arg(long, value_name = "TENANT", default_value = "", hide_default_value = true)]
    of_tenant: String,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("kind").args(["mail", "webhook", "alertmanager", "ping"]).required(true)))]
pub struct CreateArgs {
    #[command(flatten)]
    receiver: Named,
    /// Send mail to these addresses
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    mail: Vec<String>,
    /// Post each message to this URL, or to the one in @FILE
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Body of the webhook [default: as the URL's host suggests, or json]
    #[arg(long, ignore_case = true, value_parser = ["json", "slack", "discord", "teams", "google-chat", "text"])]
    format: Option<String>,
    /// Tell the Alertmanager at this URL
    #[arg(long, value_name = "URL")]
    alertmanager: Option<String>,
    /// Get this URL each minute while the cloud can send alerts
    #[arg(long, value_name = "URL")]
    ping: Option<String>,
    /// Mail server: smtps://USER@HOST (TLS), smtp://USER@HOST (STARTTLS) or smtp://HOST?tls=none
    #[arg(long, value_name = "URL")]
    smtp: Option<String>,
    /// Password of the mail server's user, or @FILE
    #[arg(long)]
    password: Option<String>,
    /// Sender of the mail [default: the first address]
    #[arg(long, value_name = "ADDRESS")]
    sender: Option<String>,
    /// Send tenants' mail through this server too
    #[arg(long)]
    for_tenants: bool,
    /// Key that signs a webhook, as whsec_BASE64 or @FILE
    #[arg(long)]
    secret: Option<String>,
    /// File with certificates to trust beside the system's
    #[arg(long, value_name = "FILE")]
    trust: Option<String>,
    /// Send only alerts of this severity
    #[arg(long, value_name = "SEVERITY", value_parser = ["critical"])]
    only: Option<String>,
    /// Replace a receiver of this name, and keep its waiting messages
    #[arg(long)]
    replace: bool,
}

pub async fn run(mut command: ReceiverCommand, context: &Context) -> Result<(), ApiError> {
    let named = match &mut command {
        ReceiverCommand::Create(args) => Some(&mut args.receiver),
        ReceiverCommand::Confirm { receiver: it, .. } | ReceiverCommand::Test(it) | ReceiverCommand::Delete(it) => {
            Some(it)
        }
        ReceiverCommand::List => None,
    };
    if let Some(Named { of_tenant, .. }) = named.filter(|_| !context.tenant.is_empty()) {
        if !of_tenant.is_empty() && *of_tenant != context.tenant {
            return Err(ApiError::must_be("--of-tenant", of_tenant, "the same as --tenant"));
        }
        of_tenant.clone_from(&context.tenant);
    }
    let receiver = match command {
        ReceiverCommand::Create(args) => change!(context.patient(), create_receiver, request(*args)?)?,
        ReceiverCommand::Confirm { receiver: Named { name, of_tenant }, code } => {
            change!(context, confirm_receiver, ConfirmReceiverRequest { name, of_tenant, code })?
        }
        ReceiverCommand::List => {
            let reply = read!(context, list_receivers, context.whole_list())?;
            return context.print(&reply, || table(&reply.receivers));
        }
        ReceiverCommand::Test(Named { name, of_tenant }) => {
            let reply = read!(context.patient(), test_receiver, ReceiverRef { name, of_tenant })?;
            return context.print(&reply, || printable(&reply.answers.join("\n")).into());
        }
        ReceiverCommand::Delete(Named { name, of_tenant }) => {
            if of_tenant.is_empty() {
                context.refuse_empty_tenant()?;
            }
            change!(context, delete_receiver, ReceiverRef { name: name.clone(), of_tenant })?;
            return context.print(&json!({ "deleted": name }), || format!("deleted {name}"));
        }
    };
    receiver.warnings.iter().for_each(|it| eprintln!("warning: {}", printable(it)));
    context.print(&receiver, || table(std::slice::from_ref(&receiver)))
}

fn request(args: CreateArgs) -> Result<CreateReceiverRequest, ApiError> {
    let text = |given: Option<String>| {
        text_or_file(&given.unwrap_or_default()).map_err(|e| ApiError::invalid(format!("{e:#}")))
    };
    Ok(CreateReceiverRequest {
        name: args.receiver.name,
        of_tenant: args.receiver.of_tenant,
        mail: args.mail,
        webhook: text(args.webhook)?,
        alertmanager: text(args.alertmanager)?,
        ping: text(args.ping)?,
        smtp: text(args.smtp)?,
        password: text(args.password)?,
        sender: args.sender.unwrap_or_default(),
        secret: text(args.secret)?,
        ca_pem: text(args.trust.map(|file| format!("@{}", file.trim_start_matches('@'))))?,
        only_critical: args.only.is_some(),
        for_tenants: args.for_tenants,
        replace: args.replace,
        format: args.format.unwrap_or_default(),
    })
}

fn table(receivers: &[Receiver]) -> String {
    Rows::new(&["NAME", "KIND", "TO", "GETS", ">WAITING", "STATUS"], receivers.iter().map(Receiver::cells)).render(None)
}

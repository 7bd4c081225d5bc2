//! The frame around every page: navigation, tenant, search, and the result of the last form.

use hyper::{Response, StatusCode};
use maud::{DOCTYPE, Markup, html};

use super::{
    Visit, manual,
    widget::{progress, sentence},
};
use crate::http::{self, Body};

pub(super) const OF_TENANTS: &[(&str, &str)] = &[
    ("", "Overview"),
    ("vms", "Machines"),
    ("volumes", "Volumes"),
    ("images", "Images"),
    ("backups", "Backups"),
    ("networks", "Networks"),
    ("subnets", "Subnets"),
    ("security-groups", "Security groups"),
    ("floating-ips", "Floating IPs"),
    ("load-balancers", "Load balancers"),
    ("target-groups", "Target groups"),
    ("scaling-groups", "Scaling groups"),
    ("launch-templates", "Launch templates"),
    ("tasks", "Tasks"),
    ("activity", "Activity"),
    ("notifications", "Notifications"),
    ("bill", "Bill"),
    ("prices", "Flavors and prices"),
    ("device-classes", "Device classes"),
    ("ssh-keys", "SSH keys"),
    ("access-keys", "Access keys"),
    ("key-pairs", "Key pairs"),
    ("labels", "Labels"),
    ("access", "Access"),
    ("parameters", "Parameters"),
    ("api", "API"),
];
pub(super) const OF_OPERATORS: [(&str, &str); 9] = [
    ("nodes", "Nodes"),
    ("node-runs", "Updates and drills"),
    ("storage-pools", "Storage pools"),
    ("offsite", "Off-site store"),
    ("tenants", "Tenants"),
    ("recovery", "Recovery"),
    ("quarantine", "Quarantine"),
    ("quorum", "Quorum"),
    ("settings", "Settings"),
];

pub(super) struct Page {
    title: String,
    body: Markup,
    /// Resource kinds and ids whose changes refresh the page at once. Other changes show within five seconds.
    watched: String,
    /// The CLI command that shows the same information as the page.
    command: String,
    /// It is not refreshed by time, because it is costly to make.
    is_still: bool,
}

impl Page {
    pub fn new(title: &str, body: Markup) -> Self {
        Self { title: title.into(), body, watched: String::new(), command: String::new(), is_still: false }
    }

    pub fn still(self) -> Self {
        Self { is_still: true, ..self }
    }

    pub fn watching(self, watched: &str) -> Self {
        Self { watched: watched.into(), ..self }
    }

    pub fn command(self, command: &str) -> Self {
        Self { command: command.into(), ..self }
    }
}

pub(super) fn respond(status: StatusCode, document: Markup) -> Response<Body> {
    http::response(status, "text/html; charset=utf-8", document.0)
}

pub(super) fn document(title: &str, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Trefoil" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/console.css";
                link rel="stylesheet" href="/assets/graphs.css";
                script type="module" src="/assets/graphs.js" {}
                script defer src="/assets/idiomorph.js" {}
                script type="module" src="/assets/console.js" {}
            }
            body { (body) }
        }
    }
}

pub(super) fn around(visit: &Visit, page: &Page) -> Markup {
    let section = visit.path.split('/').nth(1).unwrap_or_default();
    let links = |places: &[(&str, &str)]| {
        html! {
            ul { @for (place, name) in places {
                li { a href=(visit.link(&format!("/{place}"))) aria-current=[(*place == section).then_some("page")] { (name) } }
            } }
        }
    };
    let body = html! {
        .frame {
            (top(visit))
            // A wide window shows the menu always. On a phone the browser opens it, without a script.
            div #menu popover {
                nav.sections aria-label="Sections" {
                    p.brand { img src="/assets/icon.svg" alt=""; "Trefoil" }
                    (links(OF_TENANTS))
                    @if visit.sees_all() { (links(&OF_OPERATORS)) }
                }
                (account(visit, section))
            }
            main #main {
                (outcome(visit))
                div #page data-watched=(page.watched) data-still[page.is_still] {
                    h1 { (page.title) }
                    (page.body)
                    @if !page.command.is_empty() {
                        p.command { "Times are UTC. On the command line: " code { "trefoil " (page.command) } }
                    }
                    @if let Some(address) = manual::address(visit, section) {
                        p.command { a href=(address) { "Read the manual" } }
                    }
                }
            }
        }
    };
    document(&page.title, &body)
}

fn top(visit: &Visit) -> Markup {
    html! {
        header {
            a.skip href="#main" { "Skip to the content" }
            button.menu popovertarget="menu" { "Menu" }
            form role="search" action="/vms" {
                input #search type="search" name="text" value=(visit.asked("text")) aria-label="Find a machine"
                    placeholder="Find a machine by name or address";
                input type="hidden" name="tenant" value=(visit.asked("tenant"));
            }
            span #live .status.rest role="status" { "not live" }
        }
    }
}

fn account(visit: &Visit, section: &str) -> Markup {
    let is_known = OF_TENANTS.iter().chain(&OF_OPERATORS).any(|(place, _)| *place == section);
    html! {
        aside.row aria-label="Account" {
            @if visit.tenants.len() > 1 {
                form.row action={ "/" @if is_known { (section) } } {
                    select name="tenant" aria-label="Shown tenant" {
                        option value="" { "All tenants" }
                        @for tenant in &visit.tenants { option selected[visit.tenant() == Some(&tenant.name)] { (tenant.name) } }
                    }
                    button { "Switch" }
                }
            }
            span.faint { (visit.user.name) @if visit.user.name != visit.user.role { ", " (visit.user.role) } @if !visit.sees_all() { " of " (visit.user.tenant) } }
            form method="post" action="/logout" { button { "Sign out" } }
        }
    }
}

/// Renders the result of a submitted form, outside the part of the page that the script refreshes.
fn outcome(visit: &Visit) -> Markup {
    html! {
        @if !visit.refusals.is_empty() {
            .notice.bad role="alert" { @for error in &visit.refusals { p { (sentence(&error.message)) } } }
        }
        @if let Some((label, secret)) = &visit.secret {
            .notice.good role="alert" {
                .field { label for="secret" { (label) } input #secret readonly value=(secret) data-page=(visit.here()); }
                p { button #copy type="button" { "Copy" } " Save it now: the cloud does not keep it." }
            }
        }
        @if let Some(unfinished) = &visit.unfinished {
            form #again .notice method="post" {
                @for (name, value) in &visit.form { input type="hidden" name=(name) value=(value); }
                (progress(Some(unfinished)))
                p { button { "Go on" } " Keep this page open until it has ended." }
            }
        }
    }
}

pub(super) fn choose_tenant(visit: &Visit) -> Page {
    let body = html! {
        @if visit.tenants.is_empty() { p { "There is no tenant yet. " a href="/tenants" { "Create one" } "." } }
        ul { @for tenant in &visit.tenants { li { p { a href=(visit.here_with("tenant", &tenant.name)) { (tenant.name) } } } } }
    };
    Page::new("Choose a tenant", body).watching("tenant")
}

//! The frame around every page: navigation, tenant, search, and the result of the last form.

use hyper::{Response, StatusCode};
use maud::{DOCTYPE, Markup, html};

use super::{Visit, manual, widget::sentence};
use crate::http::{self, Body};

pub(super) const OF_TENANTS: [(&str, &str); 13] = [
    ("", "Overview"),
    ("vms", "Machines"),
    ("volumes", "Volumes"),
    ("images", "Images"),
    ("backups", "Backups"),
    ("networks", "Networks"),
    ("security-groups", "Security groups"),
    ("floating-ips", "Floating IPs"),
    ("load-balancers", "Load balancers"),
    ("bill", "Bill"),
    ("activity", "Activity"),
    ("access", "Access"),
    ("api", "API"),
];
pub(super) const OF_OPERATORS: [(&str, &str); 5] = [
    ("nodes", "Nodes"),
    ("storage-pools", "Storage pools"),
    ("tenants", "Tenants"),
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
}

impl Page {
    pub fn new(title: &str, body: Markup) -> Self {
        Self { title: title.into(), body, watched: String::new(), command: String::new() }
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
            nav aria-label="Sections" {
                a.skip href="#main" { "Skip to the content" }
                p.brand { img src="/assets/icon.svg" alt=""; "Trefoil" }
                (links(&OF_TENANTS))
                @if visit.sees_all() { (links(&OF_OPERATORS)) }
            }
            (top(visit, section))
            main #main {
                (outcome(visit))
                div #page data-watched=(page.watched) {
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

fn top(visit: &Visit, section: &str) -> Markup {
    let is_known = OF_TENANTS.iter().chain(&OF_OPERATORS).any(|(place, _)| *place == section);
    html! {
        header.row {
            form role="search" action="/vms" {
                input #search type="search" name="text" value=(visit.asked("text")) aria-label="Find a machine"
                    placeholder="Find a machine by name or address";
                input type="hidden" name="tenant" value=(visit.asked("tenant"));
            }
            @if visit.tenants.len() > 1 {
                form.row action={ "/" @if is_known { (section) } } {
                    select name="tenant" aria-label="Shown tenant" {
                        option value="" { "All tenants" }
                        @for tenant in &visit.tenants { option selected[visit.tenant() == Some(&tenant.name)] { (tenant.name) } }
                    }
                    button { "Switch" }
                }
            }
            span #live .status.rest role="status" { "not live" }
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
                .field { label for="secret" { (label) } input #secret readonly value=(secret); }
                p { button #copy type="button" { "Copy" } " Save it now: the cloud does not keep it." }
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

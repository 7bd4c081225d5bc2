//! A machine's serial and graphical consoles.

use api::error::ApiError;
use hyper::{Response, StatusCode};
use maud::html;

use super::get;
use crate::{
    console::{Visit, frame},
    http::Body,
};

/// The serial console, which fills the window.
pub(in crate::console) async fn serial(visit: &Visit<'_>, vm: &str) -> Result<Response<Body>, ApiError> {
    if !visit.may_change() {
        return Err(ApiError::forbidden("a console needs the role member, admin or operator"));
    }
    let vm = get(visit, vm).await?;
    let body = html! {
        link rel="stylesheet" href="/assets/xterm.css";
        main.serial {
            .row {
                h1 { "Console of " a #back href={ "/vms/" (vm.id) } { (vm.name) } }
                a href={ "/vms/" (vm.id) "/screen" } { "Screen" }
                span #line role="status" { "connecting" }
                span.faint { "Ctrl+] leaves the terminal. Ctrl+Shift+V pastes." }
            }
            div #terminal data-vm=(vm.id) {}
        }
        script type="module" src="/assets/serial.js" {}
    };
    Ok(frame::respond(StatusCode::OK, frame::document(&format!("{} console", vm.name), &body)))
}

/// The graphical console, which fills the window.
pub(in crate::console) async fn screen(visit: &Visit<'_>, vm: &str) -> Result<Response<Body>, ApiError> {
    let vm = get(visit, vm).await?;
    let body = html! {
        main.serial {
            .row {
                h1 { "Screen of " a #back href={ "/vms/" (vm.id) } { (vm.name) } }
                a href={ "/vms/" (vm.id) "/console" } { "Serial console" }
                button #keyboard { "Type" }
                button #reset { "Send Ctrl+Alt+Del" }
                button #full { "Full screen" }
                span #line role="status" { "connecting" }
                span.faint { "Ctrl+] leaves the screen." }
            }
            div #terminal data-vm=(vm.id) {}
        }
        script type="module" src="/assets/screen.js" {}
    };
    Ok(frame::respond(StatusCode::OK, frame::document(&format!("{} screen", vm.name), &body)))
}

//! The page that imports VMs from another hypervisor's files on a storage box. It checks them first.
//!
//! The query has the `source`, which may be a folder.

use api::{calls, error::ApiError, proto};
use maud::{Markup, html};

use crate::{
    console::{
        Page, Visit,
        choices::or_else,
        form::Form,
        pools,
        widget::{pager, sentence},
    },
    core::url::encoded,
};

pub(in crate::console) async fn page(visit: &Visit<'_>) -> Result<Page, ApiError> {
    if !visit.is_operator() {
        return Err(api::error::ErrorCode::Forbidden.error("only operators import from a storage box"));
    }
    let (source, form) = (visit.asked("source").trim(), Form::new(visit, "import"));
    let targets =
        or_else("The cloud's shared default pool, or the box itself", pools::choices(&pools::all(visit).await?));
    let fields = html! {
        (form.tenant())
        (form.text("import.source", "Original", source, "The storage pool, and the path of a .vmx, .conf or .xml on its export: nas:shop/shop.vmx"))
        (form.lines("import.descriptor", "Descriptor", "Paste it here if it is not on the export. The path above is then the folder that its disks are found from."))
        (form.text("name", "Name", "", "Left empty, it keeps its name."))
        (form.lines("import.network_map", "Networks", "A line for each that has another name here, such as VM Network=office."))
        (form.choice("storage_pool", "Copy its disks to", "", targets))
        (form.tick("import.new_macs", "Give it new MAC addresses", false))
        (form.tick("import.source_is_off", "The original is off, and stays off", false))
        button.primary name="_do" value=(action!(CreateVm, "_then=/vms/{{id}}")) { "Import VM" }
    };
    let body = html! {
        (super::create::sources(visit, "/vms/import"))
        p { "The VM boots at once from its old files, and they are copied while it runs. They are never written to." }
        form #check .row {
            input type="hidden" name="tenant" value=(visit.asked("tenant"));
            label { "VM or folder " input name="source" value=(source) placeholder="nas:vmware"; }
            button { "Check" }
        }
        @if !source.is_empty() { (findings(visit, source).await) }
        (form.around(fields))
    };
    Ok(Page::new("Import a VM", body).still().command("vm import POOL:PATH"))
}

async fn findings(visit: &Visit<'_>, source: &str) -> Markup {
    let import =
        Some(proto::ImportSource { source: source.into(), after: visit.asked("after").into(), ..Default::default() });
    let asked =
        proto::CreateVmRequest { tenant: visit.tenant().unwrap_or_default().into(), import, ..Default::default() };
    let proto::ImportChecks { vms, next } = match visit.read(calls::ExplainImport, asked).await {
        Ok(mut found) => {
            found.note_clashes();
            found
        }
        Err(error) => return html! { p.notice.bad { (sentence(&error.message)) } },
    };
    html! { @if vms.is_empty() && next.is_empty() { p.notice { "No descriptor of a VM is here." } } @for vm in &vms {
        details.fold open[vms.len() == 1] {
            summary { (vm.source) ": " @if vm.obstacles.is_empty() { "can be imported" } @else { "cannot be imported yet" } }
            @for (title, lines) in vm.sections().into_iter().filter(|(_, lines)| !lines.is_empty()) {
                h3 { (title) }
                ul { @for line in lines { li { (sentence(line)) } } }
            }
            @if vm.source != source {
                p { a href=(visit.link(&format!("/vms/import?source={}", encoded(&vm.source)))) { "Import this VM" } }
            }
        }
    } (pager(visit, &next)) }
}

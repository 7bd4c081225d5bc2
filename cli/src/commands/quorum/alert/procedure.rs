//! `trefoil alert explain`: prints an alert's procedure. The page is part of the program, so this works while the cloud does not.

use api::error::ApiError;
use serde_json::json;

use crate::output::{self, Format, paragraph};

const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operating/alerts.md"));
/// Where the package installs the manual.
const MANUAL: &str = "/usr/share/doc/trefoil";

pub fn explain(kind: &str, format: Format) -> Result<(), ApiError> {
    let unknown = || ApiError::not_found(format!("'{kind}' is no kind of alert: see KIND in 'trefoil alert list'"));
    let (text, pages) = without_links(section(PAGE, kind).ok_or_else(unknown)?);
    output::print(format, &json!({ "kind": kind, "procedure": text, "pages": pages }), || {
        let more: String = pages.iter().map(|page| format!("\nSee {MANUAL}/{page}")).collect();
        format!("{}\n{more}", paragraph(&text)).trim_end().into()
    })
}

fn section<'a>(page: &'a str, kind: &str) -> Option<&'a str> {
    let (_, rest) = page.split_once(&format!("\n### {kind}\n"))?;
    rest.split("\n#").next().map(str::trim)
}

/// Replaces each link by its label. Also returns the other pages that the links lead to, as paths in the manual.
fn without_links(markdown: &str) -> (String, Vec<String>) {
    let (mut text, mut pages, mut rest) = (String::new(), Vec::new(), markdown);
    while let Some((before, after)) = rest.split_once("](")
        && let Some((before, label)) = before.rsplit_once('[')
        && let Some((target, after)) = after.split_once(')')
    {
        text.extend([before, label]);
        let page = target.strip_prefix("../").map_or_else(|| format!("operating/{target}"), str::to_owned);
        if !target.starts_with('#') && !pages.contains(&page) {
            pages.push(page);
        }
        rest = after;
    }
    ((text + rest).replace("**", "").replace('`', "'"), pages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procedure_is_its_section_as_plain_text() {
        let page = "# A\n\n### one\n\n**Run** `x`, [then](a.md#b) [two](#two), [c](../using/c.md).\n\n## B\n\n### two\n\nLast.\n";
        let (text, pages) = without_links(section(page, "one").unwrap());
        assert_eq!(text, "Run 'x', then two, c.");
        assert_eq!(pages, ["operating/a.md#b", "using/c.md"]);
        assert_eq!((section(page, "two"), section(page, "on")), (Some("Last."), None));
        assert!(section(PAGE, "states-differ").is_some_and(|text| text.contains("quorum status")));
    }
}

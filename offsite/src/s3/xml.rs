//! Reads S3's XML answers. Their elements have no attributes, and none nests in one of its own name.

use model::moment::moment;

/// Iterates over the contents of the elements of this name.
pub(super) fn elements<'a>(mut xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    std::iter::from_fn(move || {
        let (content, rest) = xml.split_once(&start)?.1.split_once(&end)?;
        xml = rest;
        Some(content)
    })
}

/// Returns the text of the first such element; empty if there is none.
pub(super) fn text(xml: &str, name: &str) -> String {
    elements(xml, name).next().and_then(|it| quick_xml::escape::unescape(it).ok()).unwrap_or_default().into()
}

/// Returns the date in the first such element, in Unix milliseconds; 0 if there is none.
pub(super) fn millis(xml: &str, name: &str) -> u64 {
    text(xml, name).get(..19).and_then(|seconds| moment(&seconds.replace('T', " ")).ok()).unwrap_or(0)
}

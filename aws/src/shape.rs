//! The names and types of requests and answers, as `scripts/cut-aws-models` writes them.

use std::collections::BTreeMap;

use serde::Deserialize;

/// How requests and answers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Ec2,
    Query,
    Json,
}

#[derive(Deserialize)]
pub(crate) struct Model {
    pub actions: BTreeMap<String, Operation>,
    /// Structures and lists. Any other name of a shape is that of a scalar type.
    shapes: BTreeMap<String, Shape>,
}

#[derive(Deserialize)]
pub(crate) struct Operation {
    pub input: Option<String>,
    pub output: Option<String>,
    /// The filters that AWS documents.
    #[serde(default)]
    pub filters: Vec<String>,
}

#[derive(Deserialize)]
pub(crate) struct Shape {
    /// The items, if this is a list.
    pub item: Option<Member>,
    #[serde(default)]
    pub members: BTreeMap<String, Member>,
    #[serde(default)]
    pub required: Vec<String>,
}

#[derive(Deserialize)]
pub(crate) struct Member {
    pub shape: String,
    pub in_xml: String,
    pub in_form: String,
}

impl Model {
    pub fn of(json: &str) -> Self {
        serde_json::from_str(json).expect("the models are part of the program, and a test reads each")
    }

    pub fn shape(&self, name: &str) -> Option<&Shape> {
        self.shapes.get(name)
    }

    /// Returns the shape of a list's items, or the shape itself.
    pub fn element<'a>(&'a self, name: &'a str) -> &'a str {
        self.shape(name).and_then(|shape| shape.item.as_ref()).map_or(name, |item| &item.shape)
    }

    /// Returns whether a structure has this member.
    pub fn has(&self, structure: Option<&str>, member: &str) -> bool {
        structure.and_then(|name| self.shape(name)).is_some_and(|shape| shape.members.contains_key(member))
    }
}

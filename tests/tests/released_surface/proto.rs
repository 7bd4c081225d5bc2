//! Describes the gRPC calls and their messages. A field's name is also its name in JSON and in the `api` crate.

use std::{fs, path::Path};

/// The comment that makes a field stand for another one's number.
const FORMER: &str = "Former name of ";

pub fn surface(tree: &Path) -> Vec<String> {
    let folder = fs::read_dir(tree.join("api/proto")).expect("a version has .proto files");
    let mut paths: Vec<_> = folder.map(|entry| entry.expect("the folder can be read").path()).collect();
    paths.sort();
    paths.iter().flat_map(|path| of_file(path)).collect()
}

fn of_file(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).expect("a .proto file is text");
    let file = protox_parse::parse("trefoil.proto", &text).expect("the .proto file is valid");
    let mut lines = Vec::new();
    for service in &file.service {
        for call in &service.method {
            let stream = |is: bool| if is { "stream " } else { "" };
            let request = format!("{}{}", stream(call.client_streaming()), call.input_type());
            let reply = format!("{}{}", stream(call.server_streaming()), call.output_type());
            lines.push(format!("call {}.{}/{} ({request}) {reply}", file.package(), service.name(), call.name()));
        }
    }
    let places = file.source_code_info.iter().flat_map(|info| &info.location);
    let successors: Vec<(&[i32], &str)> = places
        .filter_map(|place| Some((&place.path[..], place.leading_comments().split_once(FORMER)?.1.split_once('.')?.0)))
        .collect();
    for (message_index, message) in (0..).zip(&file.message_type) {
        for (field_index, field) in (0..).zip(&message.field) {
            let label = match field.label().as_str_name() {
                "LABEL_REPEATED" => "repeated ",
                _ if field.proto3_optional() => "optional ",
                _ => "",
            };
            let scalar = field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
            let kind = field.type_name.clone().unwrap_or(scalar);
            // In a descriptor, 4 leads to a file's messages and 2 to a message's fields.
            let successor = successors.iter().find(|(path, _)| *path == [4, message_index, 2, field_index]);
            let successor = successor.and_then(|(_, name)| message.field.iter().find(|other| other.name() == *name));
            for number in successor.into_iter().chain([field]).map(|field| field.number()) {
                lines.push(format!("field {}.{} = {number} {label}{kind}", message.name(), field.name()));
            }
        }
    }
    for set in &file.enum_type {
        lines
            .extend(set.value.iter().map(|value| format!("enum {}.{} = {}", set.name(), value.name(), value.number())));
    }
    lines
}

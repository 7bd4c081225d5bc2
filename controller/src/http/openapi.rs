//! The OpenAPI 3.1 document, made from the routes and the service's descriptor with its comments.

use hyper::Method;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};

use super::Route;

type Schemas = Map<String, Value>;

pub(super) fn document(routes: &[Route]) -> Value {
    let (mut paths, mut schemas) = (json!({}), Schemas::new());
    for route in routes {
        paths[route.path.join("/")][route.verb.as_str().to_lowercase()] = operation(route, &mut schemas);
    }
    paths["/v1/images/{name}/bytes"] = image_bytes();
    let text = json!({ "type": "string" });
    let error =
        json!({ "type": "object", "required": ["code", "error"], "properties": { "code": text, "error": text } });
    schemas.insert("Error".into(), error);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Trefoil", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": { "schemas": schemas, "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } } },
    })
}

fn operation(Route { verb, path, method }: &Route, schemas: &mut Schemas) -> Value {
    let has_body = ![Method::GET, Method::DELETE].contains(verb);
    let mut parameters = Vec::new();
    for field in method.input().fields() {
        let in_path = path.contains(&format!("{{{}}}", field.name()));
        if in_path || !(has_body || field.is_list() || field.kind().as_message().is_some()) {
            let place = if in_path { "path" } else { "query" };
            parameters.push(
                json!({ "name": field.name(), "in": place, "required": in_path, "schema": of_field(&field, schemas) }),
            );
        }
    }
    if crate::past::why_not(method.name()).is_none() {
        parameters.push(in_query("at", "Answers as of this time (2026-11-22T14:05:00Z), age (2h) or log index."));
    }
    if verb != Method::GET {
        let (about, schema) = (
            "A change that is sent again under the same id is made once.",
            json!({ "type": "string", "format": "uuid" }),
        );
        parameters.push(json!({ "name": "trefoil-request", "in": "header", "description": about, "schema": schema }));
    }
    let kind = if method.is_server_streaming() { "text/event-stream" } else { "application/json" };
    let mut operation = json!({
        "operationId": method.name(),
        "tags": [path.get(2)],
        "x-role": super::role::least(method.name()).to_string(),
        "description": comment(&method.parent_file(), method.path()),
        "parameters": parameters,
        "responses": {
            "200": { "description": "Done", "content": { kind: { "schema": of_message(&method.output(), schemas) } } },
            "default": { "description": "Refused or failed", "content": { "application/json": { "schema": link("Error") } } },
        },
    });
    if has_body {
        operation["requestBody"]["content"]["application/json"]["schema"] = of_message(&method.input(), schemas);
    }
    operation
}

/// Describes the two calls of `http::image`.
fn image_bytes() -> Value {
    let name = json!({ "name": "name", "in": "path", "required": true, "schema": { "type": "string" } });
    let (tenant, mut digest) = (in_query("tenant", ""), in_query("digest", "BLAKE3 of the file, as b3sum prints it."));
    digest["required"] = true.into();
    let [format, firmware, login] = [
        in_query("format", "raw, for a disk without a boot sector."),
        in_query("firmware", "bios or uefi."),
        in_query("login", "The user that gets the SSH keys."),
    ];
    let bytes = json!({ "description": "The file", "content": { "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } } });
    let answer = |name| json!({ "description": name, "content": { "application/json": { "schema": link(name) } } });
    json!({
        "put": {
            "operationId": "ImportImage", "tags": ["images"], "x-role": "member",
            "description": "Makes an image of a qcow2 file or a raw disk.",
            "parameters": [name, tenant, digest, format, firmware, login],
            "requestBody": bytes,
            "responses": { "200": answer("Image"), "default": answer("Error") },
        },
        "get": {
            "operationId": "ExportImage", "tags": ["images"], "x-role": "member",
            "description": "Downloads an image, or one Range of it. The ETag is its digest.",
            "parameters": [name, tenant],
            "responses": { "200": bytes, "206": bytes, "default": answer("Error") },
        },
    })
}

fn in_query(name: &str, about: &str) -> Value {
    json!({ "name": name, "in": "query", "schema": { "type": "string", "description": about } })
}

fn of_message(message: &MessageDescriptor, schemas: &mut Schemas) -> Value {
    if !schemas.contains_key(message.name()) {
        // The placeholder stops infinite recursion on a message that contains itself.
        schemas.insert(message.name().into(), Value::Null);
        let fields = message.fields().filter(|field| !is_deprecated(field));
        let fields: Schemas = fields.map(|field| (field.name().into(), of_field(&field, schemas))).collect();
        let about = comment(&message.parent_file(), message.path());
        schemas[message.name()] = json!({ "type": "object", "description": about, "properties": fields });
    }
    link(message.name())
}

fn of_field(field: &FieldDescriptor, schemas: &mut Schemas) -> Value {
    let one = match field.kind() {
        Kind::Message(message) => of_message(&message, schemas),
        Kind::String | Kind::Enum(_) => json!({ "type": "string" }),
        Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::Uint32 => json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
        Kind::Uint64 => json!({ "type": "integer", "minimum": 0, "maximum": u64::MAX }),
        Kind::Double | Kind::Float => json!({ "type": "number" }),
        _ => json!({ "type": "integer" }),
    };
    let mut schema = if field.is_list() { json!({ "type": "array", "items": one }) } else { one };
    schema["description"] = comment(&field.parent_file(), field.path()).into();
    schema
}

fn is_deprecated(field: &FieldDescriptor) -> bool {
    field.field_descriptor_proto().options.as_ref().is_some_and(|options| options.deprecated())
}

fn link(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut places = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    places
        .find(|place| place.path == path)
        .map(|place| place.leading_comments().trim().replace('\n', ""))
        .unwrap_or_default()
}

use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

/// Returns whether the message can be printed as JSON: it carries no bytes, at any depth. No message contains itself.
fn is_printed(message: &MessageDescriptor) -> bool {
    message.fields().all(|field| match field.kind() {
        Kind::Bytes => false,
        Kind::Message(inner) => is_printed(&inner),
        _ => true,
    })
}

/// Lists the HTTP/JSON routes, from the trailing comments of the public service's calls. Fails if a call has no route.
fn routes(proto: &str) -> Result<String, String> {
    let service =
        proto.lines().skip_while(|line| !line.starts_with("service Trefoil ")).take_while(|line| *line != "}");
    let calls = service.filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
    let route = |(name, rest): (&str, &str)| match rest.split_once("; // ") {
        Some((_, "gRPC only")) => Ok(String::new()),
        Some((_, route)) => Ok(format!("{route} {name}\n")),
        None => Err(format!("{name} has no route: end its line with '// GET /v1/things' or '// gRPC only'")),
    };
    calls.map(route).collect()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["proto/trefoil.proto"], ["proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    std::fs::write(out.join("routes.txt"), routes(&std::fs::read_to_string("proto/trefoil.proto")?)?)?;
    let mut servers =
        tonic_prost_build::configure().bytes(".").build_client(false).codec_path("crate::codec::ServerCodec");
    for message in DescriptorPool::from_file_descriptor_set(descriptors.clone())?.all_messages().filter(is_printed) {
        servers = servers.type_attribute(format!(".{}", message.full_name()), "#[derive(serde::Serialize)]");
    }
    servers.compile_fds(descriptors.clone())?;
    let folder = out.join("clients");
    std::fs::create_dir_all(&folder)?;
    let clients = tonic_prost_build::configure().build_server(false).out_dir(folder);
    clients.extern_path(".trefoil.v1", "crate::proto").compile_fds(descriptors)?;
    Ok(())
}

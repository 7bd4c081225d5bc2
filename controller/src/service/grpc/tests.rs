//! Holds the table of handlers against the API's definition.

use model::access::CALLS;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use super::{TAKE_ONE, TAKE_STREAM, dispatch::path};

#[test]
fn every_call_has_one_handler_with_its_types() {
    let pool = DescriptorPool::decode(api::proto::DESCRIPTORS).unwrap();
    let service = pool.get_service_by_name("trefoil.v1.Trefoil").unwrap();
    let line = |method: MethodDescriptor| {
        let (input, output) = (method.input(), method.output());
        let flow = if method.is_server_streaming() { "Flow " } else { "" };
        let path = format!("/{}/{}", service.full_name(), method.name());
        (path, method.is_client_streaming(), [input.name().to_owned(), format!("{flow}{}", output.name())])
    };
    let declared: Vec<_> = service.methods().map(line).collect();
    let ones = TAKE_ONE.iter().map(|it| (path(it.name), false, it.types.map(str::to_owned)));
    let streams = TAKE_STREAM.iter().map(|it| (path(it.name), true, it.types.map(str::to_owned)));
    let served: Vec<_> = ones.chain(streams).collect();
    let unserved: Vec<_> = declared.iter().filter(|call| !served.contains(call)).collect();
    assert!(unserved.is_empty(), "no line in `calls!` fits {unserved:?}");
    assert_eq!(served.len(), declared.len());
}

#[test]
fn every_call_has_one_right_in_the_table() {
    let pool = DescriptorPool::decode(api::proto::DESCRIPTORS).unwrap();
    let service = pool.get_service_by_name("trefoil.v1.Trefoil").unwrap();
    let mut served: Vec<String> = service.methods().map(|method| method.name().to_owned()).collect();
    // Reflection is another service behind the same gate.
    served.push("ServerReflectionInfo".into());
    let mut listed: Vec<&str> = CALLS.iter().flat_map(|(_, calls)| calls.iter().copied()).collect();
    served.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, served);
    for method in service.methods().filter(|method| method.is_client_streaming()) {
        let right = model::CallRight::of(method.name());
        assert!(!right.is_checked_first(), "{} takes a stream, so `Call::completed` does not check it", method.name());
    }
}

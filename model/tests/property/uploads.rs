//! Generates uploads that start, continue and are interrupted.

use model::{Command, Digest, ImageCommand, NodeId, RequestId, TenantId};

pub fn upload(tenant: TenantId, name: String, mut dice: impl FnMut(usize) -> u64) -> Command {
    let request = RequestId(dice(3).into());
    if dice(3) == 0 {
        return Command::Image(ImageCommand::EndUpload { request });
    }
    let (size_bytes, digest, nodes) = ((1 + dice(3)) << 30, Digest([dice(3) as u8; 32]), vec![NodeId(dice(4))]);
    Command::Image(ImageCommand::ReserveUpload {
        tenant,
        request,
        name,
        size_bytes,
        digest,
        nodes,
        resumable: request.0 % 2 == 1,
    })
}

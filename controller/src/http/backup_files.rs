//! Downloads from backups over HTTP: one file, or the whole backup. The bytes stream through the same calls as for gRPC.

use std::{convert::Infallible, ops::Range};

use api::{
    client::TOKEN_KEY,
    error::ApiError,
    proto::{Download, DownloadHeader, ExportBackupRequest, ReadBackupFileRequest},
};
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::{Response, StatusCode, body::Frame, header, http::request::Parts};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use tonic::Streaming;

use super::{Api, Body, decoded, image::range, next, query, refusal, with};

pub(super) async fn file(api: &Api, head: &Parts, name: &str) -> Result<Response<Body>, ApiError> {
    let [tenant, path, filesystem] = query(&head.uri, ["tenant", "path", "filesystem"])?;
    let asked = ReadBackupFileRequest { tenant, path, filesystem, ..ReadBackupFileRequest::default() };
    let request = |name, offset| ReadBackupFileRequest { name, offset, ..asked.clone() }.encode_to_vec();
    download(api, head, "ReadBackupFile", decoded(name), request).await
}

pub(super) async fn export(api: &Api, head: &Parts, name: &str) -> Result<Response<Body>, ApiError> {
    let [tenant, disk] = query(&head.uri, ["tenant", "disk"])?;
    let request =
        |name, offset| ExportBackupRequest { tenant: tenant.clone(), name, disk: disk.clone(), offset }.encode_to_vec();
    download(api, head, "ExportBackup", decoded(name), request).await
}

/// Answers with all bytes, or with the range that is asked for. `request` makes the message from a backup and an offset.
async fn download(
    api: &Api,
    head: &Parts,
    method: &str,
    name: String,
    request: impl Fn(String, u64) -> Vec<u8>,
) -> Result<Response<Body>, ApiError> {
    let (file, mut parts) = open(api, head, method, request(name, 0)).await?;
    // A backup never changes, but a machine's name may mean a newer one by now.
    let (size, tag) = (file.size_bytes, format!("\"{}-{}\"", file.backup_id, file.size_bytes));
    let is_same = head.headers.get(header::IF_RANGE).is_none_or(|known| *known == tag);
    let part = head.headers.get(header::RANGE).filter(|_| is_same).and_then(|asked| range(asked.to_str().ok()?, size));
    let Range { start, end } = part.clone().unwrap_or(0..size);
    if part.is_some() && start >= end {
        let mut refused = refusal(&ApiError::invalid(format!("the range has none of the file's {size} bytes")));
        *refused.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
        return Ok(with(refused, header::CONTENT_RANGE, &format!("bytes */{size}")));
    }
    if start > 0 {
        drop(parts);
        parts = open(api, head, method, request(file.backup_id.clone(), start)).await?.1;
    }
    let mut response = Response::new(body(parts, end - start));
    if part.is_some() {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        response = with(response, header::CONTENT_RANGE, &format!("bytes {start}-{}/{size}", end - 1));
    }
    // A guest's file must never be shown as a page of this origin.
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".into()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".into()),
        (header::CONTENT_DISPOSITION, attachment(&file.name)),
        (header::CONTENT_LENGTH, (end - start).to_string()),
        (header::CACHE_CONTROL, "no-store".into()),
        (header::ACCEPT_RANGES, "bytes".into()),
        (header::ETAG, tag),
    ];
    Ok(headers.into_iter().fold(response, |response, (name, value)| with(response, name, &value)))
}

async fn open(
    api: &Api,
    head: &Parts,
    method: &str,
    request: Vec<u8>,
) -> Result<(DownloadHeader, Streaming<Bytes>), ApiError> {
    let mut parts = api.send(method, head.headers.get(TOKEN_KEY), None, request).await?;
    Ok((next::<Download>(&mut parts).await?.header.unwrap_or_default(), parts))
}

/// Streams `length` bytes. After an error the body is shorter than announced, which every client notices.
fn body(parts: Streaming<Bytes>, length: u64) -> Body {
    let frames = stream::unfold((parts, length), |(mut parts, left)| async move {
        let mut data = Bytes::new();
        while data.is_empty() && left > 0 {
            data = next::<Download>(&mut parts).await.ok()?.data;
        }
        data.truncate(left.min(data.len() as u64) as usize);
        let left = left - data.len() as u64;
        (!data.is_empty()).then(|| (Ok::<_, Infallible>(Frame::data(data)), (parts, left)))
    });
    StreamBody::new(frames).boxed_unsync()
}

/// Names the file in ASCII for `curl`, and exactly for browsers (RFC 6266).
fn attachment(name: &str) -> String {
    let plain = name.replace(|it: char| !it.is_ascii_alphanumeric() && !"._-".contains(it), "_");
    format!("attachment; filename=\"{plain}\"; filename*=UTF-8''{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guests_name_for_a_file_cannot_end_its_header() {
        let expected = "attachment; filename=\"a___b_.txt\"; filename*=UTF-8''a%22%0D%0Ab%C3%A4%2Etxt";
        assert_eq!(attachment("a\"\r\nbä.txt"), expected);
    }
}

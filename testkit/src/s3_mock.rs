//! An S3 server for tests, on loopback, that fails as real ones do. It checks no signature.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
};

#[derive(Clone, Default)]
pub struct Mock(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    /// By the path of their URL.
    pub objects: BTreeMap<String, Arc<Vec<u8>>>,
    /// The head of each request.
    pub requests: Vec<String>,
    /// Fails each request whose number is a multiple of this: in turn by 500, 503, an answer that is cut off, and 400.
    pub fail_every: usize,
    pub failed: usize,
    /// Answers 403 for a missing object, as Amazon does to keys that may not list the bucket.
    pub hides_missing: bool,
    /// Answers everything with this status and code.
    pub refusal: Option<(u16, &'static str)>,
    /// Gets each request's head first, and may answer it.
    pub script: Option<Script>,
}

/// Returns the status, further header lines, and the body.
pub type Script = Box<dyn FnMut(&str) -> Option<(u16, String, String)> + Send>;

impl Mock {
    /// Serves until the runtime ends. Returns the server, and its `http://HOST`.
    pub async fn start() -> (Self, String) {
        let (mock, listener) = (Self::default(), TcpListener::bind("127.0.0.1:0").await.expect("a port"));
        let (url, server) = (format!("http://{}", listener.local_addr().expect("an address")), mock.clone());
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).ok();
                tokio::spawn(server.clone().serve(socket));
            }
        });
        (mock, url)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test panicked")
    }

    pub async fn serve(self, socket: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if socket.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            socket.read_exact(&mut body).await?;
            let scripted = self.state().script.as_mut().and_then(|script| script(&head));
            if let Some((status, headers, body)) = scripted {
                self.state().requests.push(head);
                let answer = format!("HTTP/1.1 {status} -\r\n{headers}content-length: {}\r\n\r\n{body}", body.len());
                socket.write_all(answer.as_bytes()).await?;
                continue;
            }
            let answer = self.state().answer(&head, body);
            let Some((status, body)) = answer else {
                return socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\ncut").await;
            };
            let (status, which, body) = match range(&head, body.len()).filter(|_| status == 200) {
                Some((first, last)) => {
                    (206, format!("content-range: bytes {first}-{last}/{}\r\n", body.len()), &body[first..=last])
                }
                None => (status, String::new(), &body[..]),
            };
            let head = format!("HTTP/1.1 {status} -\r\n{which}content-length: {}\r\n\r\n", body.len());
            socket.write_all(head.as_bytes()).await?;
            socket.write_all(body).await?;
            socket.flush().await?;
        }
    }
}

/// Returns the first and the last byte that a request asks for, of an object of this size.
fn range(head: &str, size: usize) -> Option<(usize, usize)> {
    let (first, last) = head.lines().find_map(|line| line.strip_prefix("range: bytes="))?.split_once('-')?;
    Some((first.parse().ok()?, size.checked_sub(1)?.min(last.parse().ok()?))).filter(|(first, last)| first <= last)
}

impl State {
    /// `None`: the answer is cut off.
    fn answer(&mut self, head: &str, body: Vec<u8>) -> Option<(u16, Arc<Vec<u8>>)> {
        let text = |status, text: String| Some((status, Arc::new(text.into_bytes())));
        let error = |status, code| text(status, format!("<Error><Code>{code}</Code></Error>"));
        self.requests.push(head.into());
        if let Some((status, code)) = self.refusal {
            return error(status, code);
        }
        if self.requests.len().is_multiple_of(self.fail_every) {
            self.failed += 1;
            return match self.failed % 4 {
                1 => error(500, "InternalError"),
                2 => error(503, "SlowDown"),
                3 => None,
                _ => error(400, "RequestTimeout"),
            };
        }
        let mut words = head.split(' ');
        let (method, path) = (words.next()?, words.next()?);
        if let Some((bucket, query)) = path.split_once('?') {
            let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix="));
            let Some(prefix) = prefix.map(|it| it.replace("%2F", "/")) else { return error(501, "NotImplemented") };
            let folder = format!("{}/{prefix}", bucket.trim_end_matches('/'));
            let entries = |tag: &str| {
                String::from_iter(self.objects.iter().filter_map(|(key, object)| {
                    let (name, bytes) = (key.strip_prefix(&folder)?, object.len());
                    Some(format!("<{tag}><Key>{prefix}{name}</Key><Size>{bytes}</Size></{tag}>"))
                }))
            };
            if query.starts_with("list-type") && !query.contains("delimiter") {
                return text(200, format!("<ListBucketResult>{}</ListBucketResult>", entries("Contents")));
            }
            if query.starts_with("versions") {
                return text(200, format!("<ListVersionsResult>{}</ListVersionsResult>", entries("Version")));
            }
            let names = self.objects.keys().filter_map(|key| Some(key.strip_prefix(&folder)?.split_once('/')?.0));
            let folders =
                names.map(|name| format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"));
            let folders = String::from_iter(folders.collect::<BTreeSet<_>>());
            return text(200, format!("<ListBucketResult><Prefix>{prefix}</Prefix>{folders}</ListBucketResult>"));
        }
        match (method, self.objects.get(path)) {
            ("PUT", _) => drop(self.objects.insert(path.into(), Arc::new(body))),
            ("DELETE", _) => drop(self.objects.remove(path)),
            (_, Some(object)) => return Some((200, object.clone())),
            (_, None) if self.hides_missing => return error(403, "AccessDenied"),
            (_, None) => return error(404, "NoSuchKey"),
        }
        text(200, String::new())
    }
}

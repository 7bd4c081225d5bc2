//! Runs one health check against one server.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    time::Instant,
};

use crate::desired::Check;

/// Checks each port of the server.
///
/// # Errors
/// The reason of the first failure, for people.
pub fn probe(server: Ipv4Addr, check: &Check) -> Result<(), String> {
    check.ports.iter().try_for_each(|port| {
        check_server((server, *port).into(), check).map_err(|error| match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => {
                format!("port {port}: no answer within {} ms", check.timeout.as_millis())
            }
            ErrorKind::Other => format!("port {port}: {error}"),
            kind => format!("port {port}: {kind}"),
        })
    })
}

/// `path` is what follows `http:`, so it may begin with `//shop.example`. A first part without a dot belongs to the path.
fn request(server: SocketAddr, path: &str) -> String {
    let named = path.strip_prefix("//").map(|rest| rest.split_once('/').unwrap_or((rest, "")));
    let (host, path) = match named.filter(|(host, _)| host.contains('.')) {
        Some((host, rest)) => (host.to_owned(), format!("/{rest}")),
        None => (server.to_string(), path.to_owned()),
    };
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: trefoil-check\r\nConnection: close\r\n\r\n")
}

fn check_server(server: SocketAddr, check: &Check) -> io::Result<()> {
    let deadline = Instant::now() + check.timeout;
    let mut stream = TcpStream::connect_timeout(&server, check.timeout)?;
    let Some(path) = &check.path else { return Ok(()) };
    stream.write_all(request(server, path).as_bytes())?;
    let (mut head, mut length) = ([0; 1024], 0);
    while length < "HTTP/1.0 200".len() {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
        stream.set_read_timeout(Some(left))?;
        match stream.read(&mut head[length..])? {
            0 => break,
            more => length += more,
        }
    }
    let status = str::from_utf8(&head[9..12]).ok().and_then(|status| status.parse::<u16>().ok());
    match status.filter(|_| head.starts_with(b"HTTP/")) {
        Some(status) if check.passes(status) => Ok(()),
        Some(status) => Err(io::Error::other(format!("HTTP status {status}"))),
        None => Err(io::Error::other("the answer is not HTTP")),
    }
}

#[cfg(test)]
mod tests {
    use std::{env, fs, net::TcpListener, process, thread, time::Duration};

    use super::*;

    #[test]
    fn nginx_passes_when_it_gets_its_name_by_http_1_1() {
        let folder = env::temp_dir().join(format!("trefoil-nginx-{}", process::id()));
        let ip = Ipv4Addr::from(0x7f40_0000 | process::id());
        let port = TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap().port();
        let folders =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {it};")).concat();
        let sites = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; merge_slashes off; {folders}
               server {{ listen {ip}:{port}; return 421; }}
               server {{ listen {ip}:{port}; server_name shop.example;
                 if ($server_protocol != HTTP/1.1) {{ return 426; }}
                 location = /health {{ return 204; }} location / {{ return 404; }} }} }}"
        );
        fs::create_dir_all(&folder).and_then(|()| fs::write(folder.join("sites"), sites)).unwrap();
        let mut nginx = process::Command::new("/usr/sbin/nginx")
            .args(["-e", "stderr", "-c", "sites", "-p"])
            .arg(&folder)
            .spawn()
            .unwrap();
        while TcpStream::connect((ip, port)).is_err() && nginx.try_wait().unwrap().is_none() {
            thread::sleep(Duration::from_millis(20));
        }
        let timeout = Duration::from_secs(60);
        let check =
            |path: &str| probe(ip, &Check { ports: vec![port], path: Some(path.into()), timeout, ..Check::default() });
        let verdicts = ["//shop.example/health", "//shop.example", "/health"].map(check);
        drop((nginx.kill(), nginx.wait(), fs::remove_dir_all(folder)));
        let fails = |status| Err(format!("port {port}: HTTP status {status}"));
        assert_eq!(verdicts, [Ok(()), fails(404), fails(421)]);
    }

    #[test]
    fn each_failure_has_its_reason() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let check = |timeout| Check { ports: vec![port], path: Some("/".into()), timeout, ..Check::default() };
        for (answer, verdict) in [
            ("HTTP/1.1 204 No Content", Ok(())),
            ("HTTP/1.1 503 Busy", Err("HTTP status 503")),
            ("SSH-2.0", Err("the answer is not HTTP")),
        ] {
            let check = check(Duration::from_secs(60));
            let asking = thread::spawn(move || probe(Ipv4Addr::LOCALHOST, &check));
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(answer.as_bytes()).and(stream.shutdown(std::net::Shutdown::Write)).unwrap();
            assert_eq!(asking.join().unwrap(), verdict.map_err(|why| format!("port {port}: {why}")));
        }
        let silent = probe(Ipv4Addr::LOCALHOST, &check(Duration::from_millis(20)));
        assert_eq!(silent, Err(format!("port {port}: no answer within 20 ms")));
    }
}

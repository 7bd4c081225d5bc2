//! A webhook on each server's loopback, which records what a person would be told.

use std::{sync::mpsc, time::Instant};

use anyhow::Result;
use testkit::cluster::{Cluster, servers::SERVERS, switch::inside};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

pub const ADDRESS: &str = "127.0.0.1:9099";

#[derive(Clone, Debug)]
pub struct Notification {
    pub at: Instant,
    pub kind: String,
    pub id: String,
    pub what: String,
    pub is_critical: bool,
    pub is_resolved: bool,
}

pub async fn listen(cluster: &Cluster) -> Result<mpsc::Receiver<Notification>> {
    let (tell, told) = mpsc::channel();
    for server in 0..SERVERS {
        let listener =
            inside(&cluster.namespace_of_machine(server)?, async { TcpListener::bind(ADDRESS).await?.into_std() })
                .await??;
        let (listener, tell) = (TcpListener::from_std(listener)?, tell.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(receive(stream, tell.clone()));
            }
        });
    }
    Ok(told)
}

async fn receive(stream: TcpStream, tell: mpsc::Sender<Notification>) -> Result<()> {
    let (mut stream, mut line, mut body) = (BufReader::new(stream), String::new(), Vec::new());
    while stream.read_line(&mut line).await? > "\r\n".len() {
        if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse()?, 0);
        }
        line.clear();
    }
    stream.read_exact(&mut body).await?;
    let message: serde_json::Value = serde_json::from_slice(&body)?;
    for (list, is_resolved) in [("firing", false), ("resolved", true)] {
        for alert in message["data"][list].as_array().into_iter().flatten() {
            let [kind, id, what] =
                ["kind", "id", "what"].map(|field| alert[field].as_str().unwrap_or_default().to_owned());
            // It is about a failure that has not happened, and true with or without the fault: some guests have no backup.
            if kind == "failover-at-risk" {
                continue;
            }
            tell.send(Notification {
                at: Instant::now(),
                kind,
                id,
                what,
                is_critical: alert["severity"] == "critical",
                is_resolved,
            })?;
        }
    }
    Ok(stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await?)
}

//! Tests certificates, identities and connections over real sockets.

use std::{os::unix::fs::PermissionsExt, sync::Arc};

use model::NodeId;
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};
use tokio::net::{TcpListener, UnixListener};
use tonic::{Request, Response, Status, transport::Server};

use super::*;
use crate::proto::{
    Authority, JoinAgentReply, JoinControllerReply, JoinRequest,
    join_client::JoinClient,
    join_server::{Join, JoinServer},
};

fn authority() -> CertificateAuthority {
    CertificateAuthority::create("test", &RecoveryKey::new([1; 32])).unwrap()
}

fn stranger() -> CertificateAuthority {
    CertificateAuthority::create("test", &RecoveryKey::new([2; 32])).unwrap()
}

fn shown(ca: &CertificateAuthority, name: &str) -> Credentials {
    Credentials::new(ca.issue(name).unwrap()).unwrap()
}

/// Answers with the content of the caller's certificate.
struct Mirror;

#[tonic::async_trait]
impl Join for Mirror {
    async fn join_controller(&self, _: Request<JoinRequest>) -> Result<Response<JoinControllerReply>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn join_agent(&self, request: Request<JoinRequest>) -> Result<Response<JoinAgentReply>, Status> {
        let Some(Holder { name, authority, key }) = peer(&request) else {
            return Ok(Response::new(JoinAgentReply::default()));
        };
        let cluster = format!("{name} by {authority}");
        Ok(Response::new(JoinAgentReply { cluster, beat_key: key.0.to_vec().into(), ..Default::default() }))
    }
    async fn share_cloud_keys(
        &self,
        _: Request<crate::proto::CloudKeys>,
    ) -> Result<Response<crate::proto::CloudKeys>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn try_receiver(
        &self,
        _: Request<crate::proto::ReceiverRef>,
    ) -> Result<Response<crate::proto::TestReceiverReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn share_authority(&self, _: Request<Authority>) -> Result<Response<Authority>, Status> {
        Err(Status::unimplemented(""))
    }
}

async fn ask(endpoint: &str, tls: ClientTls) -> Result<JoinAgentReply, Status> {
    let mut client = JoinClient::new(connect(endpoint, &tls).unwrap());
    client.join_agent(JoinRequest::default()).await.map(Response::into_inner)
}

/// Serves under these credentials until the test ends.
async fn serve(credentials: &Credentials) -> String {
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap().to_string();
    let connections = incoming(tcp, acceptor(credentials).unwrap());
    tokio::spawn(Server::builder().add_service(JoinServer::new(Mirror)).serve_with_incoming(connections));
    address
}

#[tokio::test]
async fn peers_are_known_by_their_certificate_on_tcp_and_on_the_unix_socket() {
    let ca = authority();
    let server = shown(&ca, "controller-1");
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("api.sock");
    let endpoints = [serve(&server).await, format!("unix:{}", socket.display())];
    let (unix, tls) = (UnixListener::bind(&socket).unwrap(), acceptor(&server).unwrap());
    let connections = futures::stream::unfold((unix, tls), |(unix, tls)| async move {
        let accepted = tls.accept(unix.accept().await.unwrap().0).await;
        Some((accepted, (unix, tls)))
    });
    tokio::spawn(Server::builder().add_service(JoinServer::new(Mirror)).serve_with_incoming(connections));

    let node = shown(&ca, "node-3");
    for endpoint in &endpoints {
        let known = ask(endpoint, client_tls(&node)).await.unwrap();
        assert_eq!(known.cluster, "node-3 by 0.1", "{endpoint}");
        assert_eq!(known.beat_key, node.identity().holder().unwrap().key.0.to_vec(), "{endpoint}");
        assert_eq!(ask(endpoint, client_tls_ca(&ca.ca_pem)).await.unwrap().cluster, "", "{endpoint}");
        ask(endpoint, client_tls_ca(&stranger().ca_pem)).await.expect_err("a server of another cloud");
        let forged = Identity { ca_pem: ca.ca_pem.clone(), ..stranger().issue("node-3").unwrap() };
        ask(endpoint, client_tls(&Credentials::new(forged).unwrap()))
            .await
            .expect_err("a certificate of another cloud");
    }
}

#[tokio::test]
async fn nobody_answers_in_the_place_of_another() {
    let ca = authority();
    let [controller, host] = [serve(&shown(&ca, "controller-1")).await, serve(&shown(&ca, "node-3")).await];
    let own = shown(&ca, "node-4");
    ask(&controller, client_tls(&own)).await.unwrap();
    ask(&controller, client_tls(&own).to(PEER_NAME)).await.unwrap();
    for wanted in [None, Some(NodeId(3))] {
        ask(&host, host_tls(&own, wanted)).await.unwrap();
        ask(&controller, host_tls(&own, wanted)).await.expect_err("a controller is no host");
    }
    ask(&host, host_tls(&own, Some(NodeId(4)))).await.expect_err("one host is not another");
    for tls in [client_tls(&own), client_tls_ca(&ca.ca_pem), client_tls(&own).to(PEER_NAME)] {
        ask(&host, tls).await.expect_err("a host is no controller");
    }
    assert!(matches!(ca.issue("user-1"), Err(TlsError::BadIdentity(_))));
}

#[tokio::test]
async fn a_judge_has_the_last_word_and_an_exchanged_identity_is_shown_at_once() {
    let recovery = RecoveryKey::new([1; 32]);
    let old = authority();
    let new = recovery.authority(&old.ca_pem, old.number().unwrap().next()).unwrap();
    let server = shown(&old, "controller-1");
    let address = serve(&server).await;
    let own = shown(&old, "node-4");
    let only_new: Judge = Arc::new(|holder| match holder.authority.number {
        2 => Ok(()),
        number => Err(format!("authority {number} was exchanged")),
    });
    let tls = || client_tls(&own).judged(only_new.clone());
    ask(&address, tls()).await.expect_err("its certificate is of before");
    let certified = new.certify(&server.identity().key_pem, "controller-1").unwrap();
    assert_eq!(certified.holder().unwrap().key, server.identity().holder().unwrap().key);
    server.replace(certified).unwrap();
    ask(&address, tls()).await.unwrap();
    // The root certificate is unchanged, so a client that does not know of the new authority keeps working.
    ask(&address, client_tls_ca(&old.ca_pem)).await.unwrap();
}

#[test]
fn only_the_recovery_key_makes_an_authority() {
    let (old, recovery) = (authority(), RecoveryKey::new([1; 32]));
    let number = AuthorityNumber { epoch: 1_800_000_000, number: 3 };
    let made = recovery.authority(&old.ca_pem, number).unwrap();
    made.check().unwrap();
    assert_eq!((made.number().unwrap(), made.issue("node-1").unwrap().holder().unwrap().authority), (number, number));
    assert!(AuthorityNumber::first(7) > AuthorityNumber { epoch: 0, number: 9 });

    let other = RecoveryKey::new([2; 32]);
    assert!(matches!(other.authority(&old.ca_pem, number), Err(TlsError::OtherRecoveryKey)));
    let of_another = other.authority(&stranger().ca_pem, number).unwrap();
    let smuggled = CertificateAuthority { ca_pem: old.ca_pem.clone(), ..of_another };
    assert!(matches!(smuggled.check(), Err(TlsError::OtherRecoveryKey)));
    let mixed = CertificateAuthority { key_pem: old.key_pem, ..made };
    assert!(matches!(mixed.check(), Err(TlsError::KeyMismatch)));
}

#[test]
fn a_recovery_key_has_one_form() {
    let key = RecoveryKey::new([9; 32]);
    let text = key.to_text();
    assert!(RecoveryKey::parse(&format!("# in the safe\nrecovery key: {text}\n")).unwrap() == key);
    for bad in ["", "trefoil-recovery-", "trefoil-recovery-AAAA", &format!("{text}A"), &text[1..]] {
        assert!(matches!(RecoveryKey::parse(bad), Err(TlsError::BadRecoveryKey)), "{bad}");
    }
}

#[test]
fn only_the_public_key_of_a_request_is_believed() {
    let ca = authority();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut desired = CertificateParams::default();
    desired.distinguished_name.push(rcgen::DnType::CommonName, "controller-1");
    desired.subject_alt_names.push(SanType::DnsName("evil".try_into().unwrap()));
    (desired.key_usages, desired.extended_key_usages) =
        (vec![KeyUsagePurpose::KeyCertSign], vec![ExtendedKeyUsagePurpose::Any]);
    let csr = desired.serialize_request(&key).unwrap();
    let cert_pem = ca.sign(csr.der(), "node-3").unwrap();
    let der = certificate_der(&cert_pem).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    let holder = Holder::of(&der).unwrap();
    assert_eq!((holder.name.as_str(), holder.key), ("node-3", requested_key(csr.der()).unwrap()));
    assert!(!certificate.is_ca() && !format!("{:?}", certificate.extensions()).contains("evil"));

    let mut broken = csr.der().to_vec();
    *broken.last_mut().unwrap() ^= 1;
    assert!(ca.sign(&broken, "node-3").is_err(), "the signature of the request is checked");
    assert!(ca.sign(b"junk", "node-3").is_err() && ca.sign(csr.der(), "nöde").is_err());
    assert!(requested_key(b"junk").is_err());
}

#[test]
fn secrets_are_read_back_as_they_were_written_for_their_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    assert!(Identity::load(&data).unwrap().is_none() && CertificateAuthority::load(&data).unwrap().is_none());
    let ca = authority();
    let identity = ca.issue("node-3").unwrap();
    ca.save(&data).unwrap();
    identity.save(&data).unwrap();
    identity.save(&data).unwrap();
    assert!(CertificateAuthority::load(&data).unwrap() == Some(ca.clone()));
    let loaded = Identity::load(&data).unwrap().unwrap();
    assert!(loaded == identity && loaded.name().unwrap() == "node-3");
    for file in ["identity.pem", "authority.pem"] {
        assert_eq!(std::fs::metadata(data.join(file)).unwrap().permissions().mode() & 0o777, 0o600, "{file}");
    }
    assert_eq!(std::fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o700);

    let mixed = Identity { key_pem: ca.issue("node-3").unwrap().key_pem, ..identity };
    mixed.save(&data).unwrap();
    assert!(matches!(Identity::load(&data), Err(TlsError::KeyMismatch)));
    std::fs::write(data.join("identity.pem"), "junk").unwrap();
    assert!(matches!(Identity::load(&data), Err(TlsError::BadFile(_))));
}

#[test]
fn each_node_has_its_own_beat_key_the_same_on_every_controller() {
    let ca = authority();
    let copy = CertificateAuthority { key_pem: format!("{}\n", ca.key_pem), ..ca.clone() };
    assert!(ca.beat_key(NodeId(1)).unwrap() == copy.beat_key(NodeId(1)).unwrap());
    assert!(ca.beat_key(NodeId(1)).unwrap() != ca.beat_key(NodeId(2)).unwrap());
    assert!(
        ca.beat_key(NodeId(1)).unwrap() != authority().beat_key(NodeId(1)).unwrap(),
        "each authority has its own key"
    );
}

#[tokio::test]
async fn an_endpoint_has_two_forms() {
    let ca = authority();
    for good in ["10.0.0.1:7470", "controller:1", "[::1]:7470", "unix:/run/trefoil/api.sock"] {
        assert!(connect(good, &client_tls_ca(&ca.ca_pem)).is_ok(), "{good}");
    }
    for bad in ["", "10.0.0.1", ":7470", "host:0x1", "host:70000", "unix:api.sock", "http://h:1", "a b:1", "h/x:1"] {
        assert!(connect(bad, &client_tls_ca(&ca.ca_pem)).is_err(), "{bad}");
    }
}

#[test]
fn a_certificate_for_http_also_names_its_hosts() {
    let (ca, hosts) = (authority(), ["cloud.example.org".to_owned(), "2001:db8::1".to_owned()]);
    let own = ca.issue("controller-1").unwrap();
    let der = certificate_der(&ca.certify_for_hosts(&own.key_pem, "controller-1", &hosts).unwrap().cert_pem).unwrap();
    let der = tokio_rustls::rustls::pki_types::CertificateDer::from(der);
    let parsed = tokio_rustls::rustls::server::ParsedCertificate::try_from(&der).unwrap();
    let names =
        |name: &str| tokio_rustls::rustls::client::verify_server_name(&parsed, &name.try_into().unwrap()).is_ok();
    assert_eq!([SERVER_NAME, &hosts[0], &hosts[1], "example.org"].map(names), [true, true, true, false]);
}

//! The built-in certificate authority, the identities that it issues, and the TLS connections that use both.
//!
//! The common name of a certificate is its holder's identity: `controller-1`, `node-3`. Its DNS names give the identity and the
//! role. A client asks for one of these names, so a host cannot impersonate a controller or another host, and addresses may
//! change. Users have tokens (`crate::token`), not certificates.
//!
//! Not here: permissions. They are decided per call, from [`peer`].

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use model::Digest;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo, UdsConnectInfo};

use crate::pem_file;
pub use crate::pem_file::TlsError;
pub use authority::{AuthorityNumber, CertificateAuthority, RecoveryKey, Signer};
pub use credentials::{Credentials, acceptor, acceptor_for_people, incoming, provider};
pub use dial::{
    ClientTls, HTTP2_FRAME_BYTES, Judge, client_tls, client_tls_ca, connect, connect_session, connect_with, host_tls,
    none_of_the_past, reach,
};

mod authority;
mod credentials;
mod dial;

/// The DNS name of every controller, for users, joiners and hosts.
pub const SERVER_NAME: &str = "trefoil";
/// A second DNS name of every controller, used by other controllers. It selects the connections that are reserved for the quorum.
pub const PEER_NAME: &str = "quorum.trefoil";
/// The DNS name of every host.
pub const HOST_NAME: &str = "host.trefoil";

/// Timeout of one connection attempt, encryption included: hosts of one cloud are milliseconds apart, and a client
/// has other controllers to try.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a server gives a handshake, so that silent connections do not pile up. Its clients do not wait longer.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Identity of a controller or an agent: its certificates and private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// Root certificate, which everybody of the cloud trusts.
    pub ca_pem: String,
    /// Own certificate, then that of the authority which signed it.
    pub cert_pem: String,
    pub key_pem: String,
}

impl Identity {
    /// Returns the content of the certificate.
    ///
    /// # Errors
    /// When the certificate is malformed.
    pub fn holder(&self) -> Result<Holder, TlsError> {
        Holder::of(&certificate_der(&self.cert_pem)?).ok_or(TlsError::BadCertificate)
    }

    /// Returns the number of the authority whose certificate ends the chain.
    ///
    /// # Errors
    /// When the recovery key has not signed that certificate.
    pub fn authority(&self) -> Result<AuthorityNumber, TlsError> {
        let last = self.cert_pem.rfind("-----BEGIN").ok_or(TlsError::BadCertificate)?;
        authority::proven_number(&self.cert_pem[last..], &self.ca_pem)
    }

    /// Returns the common name of the certificate, such as `node-3`.
    ///
    /// # Errors
    /// As [`Self::holder`].
    pub fn name(&self) -> Result<String, TlsError> {
        Ok(self.holder()?.name)
    }

    /// Reads `identity.pem` in `dir`; `None` when there is no such file.
    ///
    /// # Errors
    /// When the file cannot be read or is not what [`Self::save`] writes; [`TlsError::Format0`] when it is merely older.
    pub fn load(dir: &Path) -> Result<Option<Self>, TlsError> {
        let path = Self::path(dir);
        let Some(blocks) = pem_file::read(&path)? else { return Ok(None) };
        if key_of_format_0(&blocks).is_some() {
            return Err(TlsError::Format0(path));
        }
        let [key_pem, own, authority, ca_pem] = <[String; 4]>::try_from(blocks).map_err(|_| TlsError::BadFile(path))?;
        check_pair(&own, &KeyPair::from_pem(&key_pem)?)?;
        Ok(Some(Self { ca_pem, cert_pem: own + &authority, key_pem }))
    }

    /// Returns the private key in `dir` if its identity is of format 0. No cloud of today accepts that identity's certificate.
    pub fn key_of_format_0(dir: &Path) -> Option<String> {
        key_of_format_0(&pem_file::read(&Self::path(dir)).ok()??).cloned()
    }

    /// Writes `identity.pem` in `dir`, readable by its owner only, synced before it replaces an older one. One file,
    /// so that a crash cannot leave a key beside another key's certificate.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn save(&self, dir: &Path) -> Result<(), TlsError> {
        pem_file::write(&Self::path(dir), &[&self.key_pem, &self.cert_pem, &self.ca_pem])
    }

    fn path(dir: &Path) -> PathBuf {
        dir.join("identity.pem")
    }
}

/// Format 0 has a key, its certificate and the root that signed it. Today a numbered authority signs it, which tells the two apart
/// also when a file of today has lost a block.
fn key_of_format_0(blocks: &[String]) -> Option<&String> {
    let [key, own, _root] = blocks else { return None };
    check_pair(own, &KeyPair::from_pem(key).ok()?).ok()?;
    Holder::of(&certificate_der(own).ok()?).is_none().then_some(key)
}

/// A private key and the request to have it certified. The key never leaves the machine that made it.
pub struct KeyAndRequest {
    pub key_pem: String,
    pub csr_der: Vec<u8>,
}

impl KeyAndRequest {
    /// Makes the request for an existing key.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn of(key_pem: &str) -> Result<Self, TlsError> {
        Self::from_pair(&KeyPair::from_pem(key_pem)?)
    }

    fn from_pair(key: &KeyPair) -> Result<Self, TlsError> {
        let csr_der = CertificateParams::default().serialize_request(key)?.der().to_vec();
        Ok(Self { key_pem: key.serialize_pem(), csr_der })
    }
}

/// Generates an ECDSA P-256 key and a certificate signing request for it.
///
/// # Errors
/// When the machine cannot give random bytes.
pub fn make_key_and_csr() -> Result<KeyAndRequest, TlsError> {
    KeyAndRequest::from_pair(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// Returns the digest of the public key in a signing request, the same as the later [`Holder::key`].
///
/// # Errors
/// When the request is malformed.
pub fn requested_key(csr_der: &[u8]) -> Result<Digest, TlsError> {
    use x509_parser::prelude::FromDer;
    let request = x509_parser::certification_request::X509CertificationRequest::from_der(csr_der);
    let (_, request) = request.map_err(|_| TlsError::BadCertificate)?;
    Ok(Digest::of(request.certification_request_info.subject_pki.raw))
}

/// Content of the certificate of a controller or a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Name of the holder, such as `controller-1` or `node-3`.
    pub name: String,
    /// Number of the authority that signed the certificate.
    pub authority: AuthorityNumber,
    /// Digest of the public key. It stays the same when the certificate is reissued.
    pub key: Digest,
}

impl Holder {
    /// Reads a verified certificate (DER). Returns `None` if it does not have the form that a cloud's authority issues.
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let issuer = only_common_name(certificate.issuer())?;
        let authority = authority::number_in(&issuer)?;
        Some(Self { name: common_name(der)?, authority, key: Digest::of(certificate.public_key().raw) })
    }
}

/// Returns the holder of the certificate that the caller showed, which TLS has verified; `None` when it showed none.
/// Works on TCP and on the unix socket.
pub fn peer<T>(request: &tonic::Request<T>) -> Option<Holder> {
    let extensions = request.extensions();
    let tcp = || extensions.get::<TlsConnectInfo<TcpConnectInfo>>().and_then(TlsConnectInfo::peer_certs);
    let unix = || extensions.get::<TlsConnectInfo<UdsConnectInfo>>().and_then(TlsConnectInfo::peer_certs);
    Holder::of(tcp().or_else(unix)?.first()?)
}

/// Returns the certificate's common name. Returns `None` when it has none, or several, which would be ambiguous.
fn common_name(der: &[u8]) -> Option<String> {
    let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    rest.is_empty().then(|| only_common_name(certificate.subject()))?
}

fn only_common_name(name: &x509_parser::x509::X509Name) -> Option<String> {
    let mut names = name.iter_common_name();
    let first = names.next()?.as_str().ok()?;
    names.next().is_none().then(|| first.to_owned())
}

/// Returns when the first certificate of the text begins and ends.
pub fn validity(cert_pem: &str) -> Option<(model::Timestamp, model::Timestamp)> {
    let der = certificate_der(cert_pem).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    let moment =
        |time: x509_parser::time::ASN1Time| model::Timestamp(u64::try_from(time.timestamp()).unwrap_or(0) * 1000);
    Some((moment(certificate.validity().not_before), moment(certificate.validity().not_after)))
}

/// Returns the first certificate of the text.
fn certificate_der(cert_pem: &str) -> Result<Vec<u8>, TlsError> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(cert_pem.as_bytes()).map_err(|_| TlsError::BadCertificate)?;
    if pem.label == "CERTIFICATE" { Ok(pem.contents) } else { Err(TlsError::BadCertificate) }
}

fn check_pair(cert_pem: &str, key: &impl SigningKey) -> Result<(), TlsError> {
    let der = certificate_der(cert_pem)?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|_| TlsError::BadCertificate)?;
    let same = certificate.public_key().raw == key.subject_public_key_info().as_slice();
    if same { Ok(()) } else { Err(TlsError::KeyMismatch) }
}

#[cfg(test)]
mod tests;

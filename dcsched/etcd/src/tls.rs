//! Loads the PEM files for TLS connections to etcd.

use crate::EtcdError;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use std::path::Path;
use std::sync::Arc;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

pub struct EtcdCredentials<'a> {
    /// The only certificate authorities that are trusted.
    pub ca: &'a Path,
    pub certificate: &'a Path,
    pub key: &'a Path,
}

impl EtcdCredentials<'_> {
    pub(crate) fn load_tls_config(&self) -> Result<TlsConfig, EtcdError> {
        let pem = read(self.key)?;
        let (Ok(key), Ok(der)) = (PrivateKey::from_pem(&pem), PrivateKeyDer::from_pem_slice(&pem)) else {
            return Err(EtcdError(format!("{} has no private key in PEM", self.key.display())));
        };
        let chain = read_certificates(self.certificate)?;
        #[expect(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but the alternative is a large C library"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        // ureq panics at its first connection if key and certificate do not match.
        let ders = chain.iter().map(|it| it.der().to_vec().into()).collect();
        CertifiedKey::from_der(ders, der, &provider).map_err(|error| {
            EtcdError(format!(
                "{} cannot be used with {}: {error}",
                self.key.display(),
                self.certificate.display()
            ))
        })?;
        Ok(TlsConfig::builder()
            .unversioned_rustls_crypto_provider(provider)
            .root_certs(RootCerts::new_with_certs(&read_certificates(self.ca)?))
            .client_cert(Some(ClientCert::new_with_certs(&chain, key)))
            .build())
    }
}

fn read(path: &Path) -> Result<Vec<u8>, EtcdError> {
    std::fs::read(path).map_err(|error| EtcdError(format!("cannot read {}: {error}", path.display())))
}

fn read_certificates(path: &Path) -> Result<Vec<Certificate<'static>>, EtcdError> {
    let bytes = read(path)?;
    let certificate = |item| if let Ok(PemItem::Certificate(it)) = item { Some(it) } else { None };
    let found: Vec<_> = parse_pem(&bytes).filter_map(certificate).collect();
    if found.is_empty() {
        Err(EtcdError(format!("{} has no certificate in PEM", path.display())))
    } else {
        Ok(found)
    }
}

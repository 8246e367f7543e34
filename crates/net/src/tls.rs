//! Mutual TLS 1.3 with pinned raw public keys (RFC 7250): without certificates, authorities, host names, or
//! dates set by the other side. The peers file alone decides what a key may do.

use crate::fingerprint::KeyFingerprint;
use crate::instant::UnixSeconds;
use crate::keys::{KeyPair, is_ed25519_spki};
use crate::names::{PeerName, PeerRole};
use crate::peers::{KeyRejection, TrustedPeer, TrustedPeers};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring as ring_provider, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, ServerConfig, ServerConnection, SignatureScheme,
};
use std::sync::{Arc, OnceLock};

/// The ALPN name of dc's protocol: with it, a connection meant for another service with the same key fails.
pub(crate) const ALPN: &[u8] = b"dc-link/1";

/// A server name that the TLS library requires; never sent or checked.
const DUMMY_SERVER_NAME: &str = "dc.invalid";

/// The rule for which peer keys a TLS handshake accepts.
#[derive(Clone, Debug)]
pub struct KeyAdmission {
    keys: AdmittedKeys,
    allows_joiners: bool,
}

#[derive(Clone, Debug)]
enum AdmittedKeys {
    /// Keys of the peers file that have one of these roles.
    Listed(Arc<TrustedPeers>, Vec<PeerRole>),
    /// Only this key, whose owner a trusted source has named.
    Only(PeerRole, KeyFingerprint),
    /// Any key, treated as one of this role.
    Any(PeerRole),
}

impl KeyAdmission {
    /// Accepts the keys of the peers file that have one of these roles.
    #[must_use]
    pub fn from_peers(peers: Arc<TrustedPeers>, roles: &[PeerRole]) -> Self {
        Self { keys: AdmittedKeys::Listed(peers, roles.to_vec()), allows_joiners: false }
    }

    /// Accepts only this key, in this role, whatever the peers file says: for a peer whose key was given by the
    /// scheduler or a join token.
    #[must_use]
    pub fn only_key(role: PeerRole, fingerprint: KeyFingerprint) -> Self {
        Self { keys: AdmittedKeys::Only(role, fingerprint), allows_joiners: false }
    }

    /// Accepts any key, and treats it as having this role: for connecting to a relay, which needs no trust.
    #[must_use]
    pub fn any_key(role: PeerRole) -> Self {
        Self { keys: AdmittedKeys::Any(role), allows_joiners: false }
    }

    /// Also accepts unknown keys, as [`crate::FrameSender::Joiner`], who may only send a join request. A key that is
    /// listed but expired, or has another role, stays refused.
    #[must_use]
    pub fn or_joiners(mut self, joiners: bool) -> Self {
        self.allows_joiners = joiners;
        self
    }

    /// Decides whether the peer's key `found` is accepted. The only input from the other side is the key that it
    /// proves.
    fn decide_on_key(
        &self,
        own: KeyFingerprint,
        found: KeyFingerprint,
        now: UnixSeconds,
    ) -> Result<AuthenticatedKey, KeyRejection> {
        if found == own {
            return Err(KeyRejection::OwnKey(own));
        }
        let (peers, roles) = match &self.keys {
            AdmittedKeys::Listed(peers, roles) => (peers, roles),
            AdmittedKeys::Only(_, expected) if *expected != found => {
                return Err(KeyRejection::Pinned { found, expected: *expected });
            }
            AdmittedKeys::Only(role, _) | AdmittedKeys::Any(role) => {
                let name = PeerName::parse(role.as_str()).map_err(|_| KeyRejection::Unknown(found))?;
                let (fingerprint, role) = (found, *role);
                return Ok(AuthenticatedKey::Peer(TrustedPeer {
                    fingerprint,
                    role,
                    name,
                    not_after: None,
                    owner: None,
                }));
            }
        };
        match peers.check_key(found, roles, now) {
            Ok(peer) => Ok(AuthenticatedKey::Peer(peer.clone())),
            Err(KeyRejection::Unknown(_)) if self.allows_joiners => Ok(AuthenticatedKey::Joiner(found)),
            Err(refused) => Err(refused),
        }
    }
}

/// Who is behind the peer's TLS key: a cluster member or a joiner. Valid only once the handshake has ended, which
/// proves that the other side has the secret key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AuthenticatedKey {
    Peer(TrustedPeer),
    Joiner(KeyFingerprint),
}

/// The TLS verifier's decision on the peer's key, shared with the session of that connection.
pub(crate) type SharedKeyVerdict = Arc<OnceLock<Result<AuthenticatedKey, KeyRejection>>>;

/// This process's TLS configuration: its key, ready for any number of connections.
#[derive(Clone, Debug)]
pub struct TlsEndpoint {
    key: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
    fingerprint: KeyFingerprint,
}

impl TlsEndpoint {
    /// Builds the TLS configuration for this key pair.
    ///
    /// # Errors
    /// When the TLS library rejects the key, which would be a bug in dc.
    pub fn new(pair: &KeyPair) -> Result<Self, Error> {
        #[expect(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but the alternative is a large C library"
        )]
        let mut provider = ring_provider::default_provider();
        provider.cipher_suites.retain(|suite| suite.tls13().is_some());
        // Every release of dc offers X25519 first. rustls would choose P-384, which takes more CPU time for each link.
        provider.kx_groups = vec![ring_provider::kx_group::X25519];
        let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pair.pkcs8()));
        let signer = provider.key_provider.load_private_key(der)?;
        let key = CertifiedKey::new(vec![CertificateDer::from(pair.spki().to_vec())], signer);
        Ok(Self { key: Arc::new(key), provider: Arc::new(provider), fingerprint: pair.fingerprint() })
    }

    #[must_use]
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.fingerprint
    }

    pub(crate) fn accept(
        &self,
        admission: KeyAdmission,
        now: UnixSeconds,
    ) -> Result<(ServerConnection, SharedKeyVerdict), Error> {
        let verifier = Arc::new(self.verifier(admission, now));
        let verdict = Arc::clone(&verifier.verdict);
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.key));
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        Ok((ServerConnection::new(Arc::new(config))?, verdict))
    }

    pub(crate) fn dial(
        &self,
        admission: KeyAdmission,
        now: UnixSeconds,
    ) -> Result<(ClientConnection, SharedKeyVerdict), Error> {
        let verifier = Arc::new(self.verifier(admission, now));
        let verdict = Arc::clone(&verifier.verdict);
        let resolver = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.key));
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        config.enable_sni = false;
        let name =
            ServerName::try_from(DUMMY_SERVER_NAME).map_err(|_| Error::General("server name".to_owned()))?;
        Ok((ClientConnection::new(Arc::new(config), name)?, verdict))
    }

    fn verifier(&self, admission: KeyAdmission, now: UnixSeconds) -> PinnedKeyVerifier {
        PinnedKeyVerifier {
            admission,
            now,
            own: self.fingerprint,
            algorithms: self.provider.signature_verification_algorithms,
            verdict: SharedKeyVerdict::default(),
        }
    }
}

/// The TLS certificate verifier for one connection: checks the peer's raw public key against a [`KeyAdmission`].
#[derive(Debug)]
struct PinnedKeyVerifier {
    admission: KeyAdmission,
    now: UnixSeconds,
    own: KeyFingerprint,
    algorithms: WebPkiSupportedAlgorithms,
    verdict: SharedKeyVerdict,
}

impl PinnedKeyVerifier {
    fn verify(&self, key: &CertificateDer<'_>, more: &[CertificateDer<'_>]) -> Result<(), Error> {
        let found = if more.is_empty() && is_ed25519_spki(key) {
            self.admission.decide_on_key(self.own, KeyFingerprint::from_spki(key), self.now)
        } else {
            Err(KeyRejection::UnsupportedKeyType)
        };
        let result = found.as_ref().map(|_| ()).map_err(|refused| {
            Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refused.clone()))))
        });
        // A second key on one connection, which the protocol does not have: the first verdict holds for the
        // session.
        if self.verdict.set(found).is_err() {
            return Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure));
        }
        result
    }

    fn verify_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let spki = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &spki, signed, &self.algorithms)
    }
}

fn no_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("TLS 1.2 is not supported".to_owned()))
}

/// The methods that both sides' verifiers share: they accept only TLS 1.3 signatures with raw Ed25519 keys.
macro_rules! raw_keys_alone {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            no_tls12()
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_signature(message, key, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ClientCertVerifier for PinnedKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(key, more).map(|()| ClientCertVerified::assertion())
    }

    raw_keys_alone!();
}

impl ServerCertVerifier for PinnedKeyVerifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(key, more).map(|()| ServerCertVerified::assertion())
    }

    raw_keys_alone!();
}

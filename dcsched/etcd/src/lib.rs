//! A blocking client of etcd's JSON gateway, with a client certificate. A call asks one endpoint once; after an
//! error the next call asks the next endpoint.

mod quota;
mod tls;
mod txn;

pub use tls::EtcdCredentials;
pub use txn::{EtcdKeyValue, TxnGuard, TxnOp, TxnReply};

use serde_json::{Value, json};
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::time::Duration;
use thiserror::Error;
use ureq::Agent;
use ureq::config::AutoHeaderValue;

const RESPONSE_BYTES_MAX: u64 = 1 << 30;
/// Maximum length of etcd's own text in an error message.
const ETCD_ERROR_CHARS_MAX: usize = 200;

/// A failed etcd call, described in one line. A failed transaction may have been applied, or may still be.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct EtcdError(String);

/// etcd's message, in versions 3.4 to 3.7, for a write that its space alarm refuses.
const NO_SPACE_MESSAGE: &str = "database space exceeded";
const NO_GATEWAY_MESSAGE: &str = "it does not serve /v3/";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EtcdErrorCause {
    /// etcd has reached its quota, and refuses writes until its alarm is disarmed.
    Full,
    /// etcd is older than 3.4, or its gateway is off.
    NoGateway,
    /// Anything else, such as a member that is down or has no leader.
    Unavailable,
}

impl EtcdError {
    #[must_use]
    pub fn cause(&self) -> EtcdErrorCause {
        match &self.0 {
            text if text.ends_with(NO_SPACE_MESSAGE) => EtcdErrorCause::Full,
            text if text.ends_with(NO_GATEWAY_MESSAGE) => EtcdErrorCause::NoGateway,
            _ => EtcdErrorCause::Unavailable,
        }
    }
}

#[derive(Clone, Debug)]
pub struct EtcdClient {
    agent: Agent,
    /// HOST:PORT of each member.
    endpoints: Vec<String>,
    /// Index into `endpoints`.
    current_endpoint: usize,
    /// The current endpoint has served a request without a user, so etcd's own users and roles are off.
    is_auth_disabled: bool,
}

impl EtcdClient {
    /// Creates an etcd client and reads its credential files. It connects at the first request.
    pub fn new(endpoints: Vec<String>, credentials: &EtcdCredentials<'_>) -> Result<Self, EtcdError> {
        let config = Agent::config_builder()
            .tls_config(credentials.load_tls_config()?)
            .https_only(true)
            .accept(AutoHeaderValue::None)
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false);
        Ok(Self {
            agent: config.build().new_agent(),
            endpoints,
            current_endpoint: 0,
            is_auth_disabled: false,
        })
    }

    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    pub fn set_endpoints(&mut self, endpoints: Vec<String>) {
        if endpoints != self.endpoints {
            let in_use =
                endpoints.iter().position(|it| Some(it) == self.endpoints.get(self.current_endpoint));
            (self.endpoints, self.current_endpoint) = (endpoints, in_use.unwrap_or(0));
            self.is_auth_disabled = false;
        }
    }

    /// Runs an etcd transaction: applies `then` if the guard holds or there is none, else `otherwise`. Reads see all
    /// earlier writes.
    pub fn txn(
        &mut self,
        guard: Option<TxnGuard<'_>>,
        then: &[TxnOp<'_>],
        otherwise: &[TxnOp<'_>],
        timeout: Duration,
    ) -> Result<TxnReply, EtcdError> {
        self.post("kv/txn", &txn::encode_request(guard, then, otherwise), timeout, txn::decode_reply)
    }

    /// Compacts etcd's history: discards the values that were replaced or deleted up to etcd revision `revision`.
    pub fn compact(&mut self, revision: u64, timeout: Duration) -> Result<(), EtcdError> {
        self.post("kv/compaction", &json!({ "revision": revision.to_string() }), timeout, |_| Some(()))
    }

    fn post<T>(
        &mut self,
        path: &str,
        body: &Value,
        timeout: Duration,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<T, EtcdError> {
        let endpoint = self
            .endpoints
            .get(self.current_endpoint)
            .ok_or_else(|| EtcdError("no endpoint is named".to_owned()))?;
        let answer = self.send_request(&format!("https://{endpoint}/v3/{path}"), body, timeout);
        let read =
            answer.and_then(|answer| read(&answer).ok_or_else(|| "the answer is not etcd's".to_owned()));
        let result = read.map_err(|why| {
            let why: String = why.chars().filter(|c| !c.is_control()).take(ETCD_ERROR_CHARS_MAX).collect();
            EtcdError(format!("{endpoint}: {why}"))
        });
        self.is_auth_disabled = result.is_ok();
        if result.is_err() {
            self.current_endpoint = (self.current_endpoint + 1) % self.endpoints.len();
        }
        result
    }

    fn send_request(&self, url: &str, body: &Value, timeout: Duration) -> Result<Value, String> {
        let failed = |error| match error {
            ureq::Error::Timeout(_) => "no answer in time".to_owned(),
            // In TLS 1.3 a server refuses a client's certificate after the handshake, and its alert may be lost.
            ureq::Error::Io(error)
                if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) =>
            {
                "it closed the connection, and may not accept this host's certificate".to_owned()
            }
            ureq::Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        let request = self.agent.post(url).config().timeout_global(Some(timeout)).build();
        // With this header a member without a leader answers at once.
        let request = request.header("Grpc-Metadata-hasleader", "true");
        // With an Accept header etcd knows that the certificate it sees is its gateway's, and assumes no user. It logs
        // a warning for each such request, so the header is omitted once authentication is known to be off.
        let request =
            if self.is_auth_disabled { request } else { request.header("Accept", "application/json") };
        let mut response = request.send(body.to_string()).map_err(failed)?;
        let bytes =
            response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(failed)?;
        let answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match response.status() {
            status if status.is_success() => Ok(answer),
            ureq::http::StatusCode::NOT_FOUND if answer.is_null() => Err(NO_GATEWAY_MESSAGE.to_owned()),
            status => Err(answer["message"].as_str().map_or_else(|| status.to_string(), str::to_owned)),
        }
    }
}

//! The credentials of a client, and its connections.

use std::sync::Arc;

use quipu_protocol::UserName;
use quipu_protocol::access::{KeyId, Secret, basic_header};
use quipu_protocol::environment::{Connection, Environment};
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_sdk::system::tls::{Pem, SystemTls};
use quipu_sdk::{Client, ClientConfig, Login};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::parsed;
use crate::node::within;

/// One connection, whose calls carry the secret of its client. Clones share it.
pub(super) type Link = InterceptedService<Channel, Authorization>;

/// Adds the `authorization` header, if there is one.
#[derive(Clone)]
pub(super) struct Authorization(Option<String>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert("authorization", header.parse().expect("ASCII"));
        }
        Ok(request)
    }
}

/// A client with its TLS and its secret, both optional.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) environment: Environment,
    secret: Option<(UserName, Secret)>,
}

impl Identity {
    /// Creates a client on the network of `nodes`, with the system's clock. `None`: without TLS.
    pub(super) fn new(nodes: &Environment, pem: Option<Pem>) -> Self {
        let mut environment = Environment { network: Arc::clone(&nodes.network), ..quipu_sdk::system::environment() };
        if let Some(pem) = pem {
            let tls = SystemTls::from_pem(pem, Arc::clone(&environment.clock)).expect("valid certificates");
            environment.tls = Some(Arc::new(tls));
        }
        Self { environment, secret: None }
    }

    pub(super) fn with_secret(self, user: &str, secret: &Secret) -> Self {
        Self { secret: Some((parsed(user), secret.clone())), ..self }
    }

    /// Key of its certificate.
    pub(super) fn key(&self) -> KeyId {
        self.environment.tls.as_ref().and_then(|tls| tls.own()).expect("a certificate").certificate.key
    }

    /// Returns a new connection to node 1.
    pub(super) fn link(&self) -> Link {
        self.link_to(1)
    }

    pub(super) fn link_to(&self, node: u64) -> Link {
        let channel = transport::channel(&self.environment, &format!("node:{node}"), ChannelOptions::default());
        InterceptedService::new(channel.expect("an address"), Authorization(self.header()))
    }

    /// Returns a new client of the SDK.
    pub(super) fn client(&self) -> Client {
        self.client_with(self.secret.as_ref().map(|(user, secret)| Login::new(user.clone(), secret)))
    }

    pub(super) fn client_with(&self, login: Option<Login>) -> Client {
        let config = ClientConfig::new(["node:1"]).login(login);
        Client::new(config, self.environment.clone()).expect("a good configuration")
    }

    /// Opens a connection, and sends nothing but its handshake.
    pub(super) async fn connect(&self, address: &str) -> Box<dyn Connection> {
        self.try_connect(address).await.expect("is accepted")
    }

    pub(super) async fn try_connect(&self, address: &str) -> std::io::Result<Box<dyn Connection>> {
        within(transport::connect(&self.environment, address, None)).await
    }

    /// Returns the status and the whole text of the answer to an HTTP request.
    pub(super) async fn get(&self, address: &str, path: &str) -> (u16, String) {
        let authorization = self.header().map(|header| format!("authorization: {header}\r\n")).unwrap_or_default();
        let request = format!("GET {path} HTTP/1.1\r\nhost: node\r\n{authorization}\r\n");
        let (mut connection, mut answer) = (self.connect(address).await, Vec::new());
        connection.write_all(request.as_bytes()).await.expect("is written");
        connection.flush().await.expect("is sent");
        let _ = within(connection.read_to_end(&mut answer)).await;
        let answer = String::from_utf8(answer).expect("text");
        let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.unwrap_or_else(|| panic!("no answer to {path}: {answer:?}")), answer)
    }

    fn header(&self) -> Option<String> {
        self.secret.as_ref().map(|(user, secret)| basic_header(user, secret))
    }
}

//! Joins the console and the server, which do not know each other.

use std::sync::Arc;

use quipu_admin::doctor::Site;
use quipu_console::{Console, ConsoleConfig, Request, Response};
use quipu_protocol::environment::{BoxFuture, Environment};
use quipu_sdk::Bytes;
use quipu_server::config::ServerConfig;
use quipu_server::{Forward, Pages, Server, Transport};

/// Returns the configuration of the node's console; `None` if that is turned off.
pub(super) fn config(config: &ServerConfig, site: Site) -> Option<ConsoleConfig> {
    (config.settings().console == 1).then(|| ConsoleConfig {
        node: config.node(),
        address: config.advertised().to_owned(),
        hosts: config.console_hosts().to_vec(),
        proxy_ends_tls: config.settings().console_proxy_ends_tls == 1,
        certs: config.certs_directory().map(ToOwned::to_owned),
        site,
    })
}

/// Lets a console answer on the HTTP address of `server`.
pub(super) fn mount(config: ConsoleConfig, server: &Server, environment: &Environment) {
    let console = Console::new(config, server.address(), environment.clone());
    server.mount(Arc::new(Mounted(Arc::new(console))));
}

struct Mounted(Arc<Console>);

impl Pages for Mounted {
    fn answer(
        &self,
        request: Request<Bytes>,
        transport: Transport,
        forward: Forward,
    ) -> BoxFuture<'static, Response<Bytes>> {
        let transport = match transport {
            Transport::Plaintext => quipu_console::Transport::Plaintext,
            Transport::Tls => quipu_console::Transport::Tls,
        };
        Arc::clone(&self.0).answer(request, transport, forward)
    }

    fn answer_forwarded(&self, request: Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> {
        Arc::clone(&self.0).answer_forwarded(request)
    }
}

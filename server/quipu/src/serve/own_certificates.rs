//! `quipu serve --make-certs`: a single node that makes its own certificates.

use std::error::Error;
use std::path::Path;

use quipu_cli::certs::LocalCertificates;
use quipu_sdk::Environment;
use quipu_server::config::{ConfigError, Draft, ServerConfig};

/// Port of a node without any address.
const DEFAULT_PORT: &str = "7001";

/// If `draft` has neither a node id nor peers, makes it node 1 of a single-node cluster at 127.0.0.1. Returns any other
/// draft unchanged.
pub(super) fn alone_by_default(draft: Draft) -> Result<Draft, ConfigError> {
    let missing = draft.missing();
    if !missing.contains(&"node_id") || !missing.contains(&"peers") {
        return Ok(draft);
    }
    let listen = draft.entries().into_iter().find(|entry| entry.key == "listen").and_then(|entry| entry.value);
    let port = listen.as_deref().and_then(|address| address.rsplit_once(':')).map_or(DEFAULT_PORT, |(_, port)| port);
    draft.node(1).peers_text(&format!("1=127.0.0.1:{port}"))
}

/// Returns the certificates that the node has to make; `None` if it has some or runs without TLS.
pub(super) fn needed_by(
    config: &ServerConfig,
    data_directory: &Path,
) -> Result<Option<LocalCertificates>, Box<dyn Error>> {
    if config.certs_directory().is_some() || config.settings().insecure == 1 {
        return Ok(None);
    }
    let node = config.node();
    let nodes = config.peers().len();
    if nodes > 1 {
        return Err(format!(
            "--make-certs is for a single node, and this cluster has {nodes}, which need the same CA. Create \
             certificates with `quipu certs init` and `quipu certs node {node}`, and set --certs or \
             QUIPU_SECURITY_CERTS_DIR (docs/operate/security.md). On a network that you trust, set --insecure or \
             QUIPU_SECURITY_INSECURE=true"
        )
        .into());
    }
    Ok(Some(LocalCertificates::new(data_directory, vec![node])))
}

/// Makes or renews the certificates, and logs how a client connects to `address`.
pub(super) fn make(
    certificates: &LocalCertificates,
    address: &str,
    environment: &Environment,
) -> Result<(), Box<dyn Error>> {
    certificates.renew(&environment.clock).map_err(|failure| failure.message().unwrap_or_default().to_owned())?;
    let admin = certificates.admin();
    tracing::info!(
        "this node has its own CA. Connect as its administrator with `quipu status --bootstrap {address} --certs {0}`. \
         From outside a container, copy that directory first: `docker cp CONTAINER:{0} .`",
        admin.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs_certificates(draft: Draft) -> Result<bool, String> {
        let config = alone_by_default(draft).and_then(Draft::validate).map_err(|error| error.to_string())?;
        needed_by(&config, Path::new("data")).map(|needed| needed.is_some()).map_err(|error| error.to_string())
    }

    #[test]
    fn node_without_peers_is_alone_on_its_port() {
        let config = alone_by_default(Draft::new().listen("0.0.0.0:9001")).and_then(Draft::validate).expect("is valid");
        assert_eq!((config.node().get(), config.advertised()), (1, "127.0.0.1:9001"));
        let error = needs_certificates(Draft::new().node(2)).expect_err("node 2 is not alone");
        assert!(error.starts_with("peers is missing"), "{error}");
    }

    #[test]
    fn only_a_single_node_without_other_instructions_makes_certificates() {
        let of_two = || Draft::new().node(1).peers_text("1=a:7001,2=b:7001").expect("peers");
        assert_eq!(needs_certificates(Draft::new()), Ok(true));
        assert_eq!(needs_certificates(of_two().certs_directory("mounted")), Ok(false));
        assert_eq!(needs_certificates(of_two().set("security.insecure", 1).expect("a setting")), Ok(false));
        let error = needs_certificates(of_two()).expect_err("each would have its own CA");
        assert!(error.contains("quipu certs node 1"), "{error}");
    }
}

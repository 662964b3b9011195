//! Certificates and handshakes of another implementation.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use quipu_tests::{Cluster, Command, Secured};

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const AS_ADMIN: &str = "-addext subjectAltName=URI:quipu://user/admin -addext extendedKeyUsage=clientAuth \
                        -addext basicConstraints=CA:FALSE";

/// Runs `openssl` in `directory`, and returns its output.
fn openssl(directory: &Path, arguments: &str) -> String {
    let mut command = std::process::Command::new("openssl");
    let output = command.args(arguments.split(' ')).current_dir(directory).stdin(Stdio::null()).output();
    let output = output.expect("openssl is installed");
    assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_certificate_is_refused_with_its_defect() {
    let scratch = Cluster::of(1).prepare();
    let directory = scratch.directory();
    let issue = |name: &str, options: &str| {
        openssl(directory, &format!("req -x509 -subj /CN={name} -keyout {name}.key -out {name}.crt {options}"));
    };
    issue("ca", &format!("-nodes {P256}"));
    issue("middle", &format!("-nodes {P256} -CA ca.crt -CAkey ca.key"));
    for (options, issuer, defect) in [
        ("-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521".to_owned(), "ca", "a key of P-521"),
        ("-nodes -newkey rsa:1024".to_owned(), "ca", "RSA with 1024 bits"),
        (format!("-passout pass:secret {P256}"), "ca", "it is encrypted"),
        (format!("-nodes -sha1 {P256}"), "ca", "signed with SHA-1"),
        (format!("-nodes {P256}"), "middle", "its issuer is CN=middle. If that is an intermediate CA"),
    ] {
        issue("tls", &format!("{options} -CA {issuer}.crt -CAkey {issuer}.key {AS_ADMIN}"));
        let certs = directory.to_str().expect("a path in UTF-8");
        let status = Command::new(["status", "--certs", certs, "--bootstrap", &scratch.bootstrap()]).run().await;
        assert_ne!(status.mentions(defect).code(), Some(0));
    }
    let chain = ["tls.crt", "middle.crt"].map(|file| fs::read_to_string(directory.join(file)).expect("is read"));
    fs::write(directory.join("tls.crt"), chain.concat()).expect("is written");
    quipu_sdk::system::environment_with_tls(directory).expect("the chain is complete");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_grpc_port_selects_http2() {
    let cluster = Secured::of(Cluster::of(1).with_http().prepare()).await;
    cluster.start_all().await;
    let node = cluster.node(1);
    for (address, protocol) in [(node.address().to_owned(), "ALPN protocol: h2"), (cluster.http_of(node), "No ALPN")] {
        let shown = openssl(cluster.directory(), &format!("s_client -connect {address} -alpn h2,http/1.1"));
        assert!(shown.contains(protocol), "{shown}");
    }
}

//! A CA with a random key. No input can contain a certificate of a CA that was created for its run.

use std::sync::Arc;

use quipu_protocol::access::Subject;
use quipu_protocol::environment::Tls;
use quipu_sdk::system::environment;
use quipu_sdk::system::tls::{Authority, Issued, Pem, SystemTls, Validity};

pub(crate) fn generate() -> Authority {
    Authority::generate(validity()).expect("a CA")
}

pub(crate) fn issue(authority: &Authority, subject: &Subject) -> Issued {
    let hosts = ["node.example", "10.0.0.1", "fd00::1"].map(str::to_owned);
    authority.issue(subject, &hosts, validity()).expect("a certificate")
}

/// Returns a TLS that trusts `authority`, with a certificate of `subject` if there is one.
pub(crate) fn tls(authority: &Authority, subject: Option<&Subject>) -> Arc<dyn Tls> {
    let own = subject.map(|subject| issue(authority, subject)).map(|issued| (issued.certificate, issued.key));
    let pem = Pem { authorities: authority.certificate().pem(), own };
    Arc::new(SystemTls::from_pem(pem, environment().clock).expect("valid certificates"))
}

fn validity() -> Validity {
    Validity::starting(environment().clock.wall(), Validity::CERTIFICATE)
}

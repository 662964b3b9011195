//! TLS and logins on every connection: to PostgreSQL, to `serve`, and to the cluster.

use std::fs;

use quipu_tests::postgres::{Commits, Installation, LOG, Site};
use quipu_tests::{Command, Secured};

/// A name, since libpq 13 and 14 do not match the IP addresses of a certificate.
const HOST: &str = "localhost";
const PASSWORD: &str = "correct-horse";

#[tokio::test(flavor = "multi_thread")]
async fn database_survives_with_tls_and_a_login_on_every_connection() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Secured::start(1).await;
    let (mut site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let secret = cluster.user_with_secret("database", "create,append,checkpoint,read", LOG).await;
    let (ca, out) = (cluster.path("ca"), cluster.path("database"));
    cluster.succeeds(Command::new(["certs", "node", "9", "--ca", &ca, "--out", &out, "--host", HOST])).await;
    let certs = site.create_directory("certs");
    let [root, certificate, key] = ["ca.crt", "tls.crt", "tls.key"]
        .map(|name| site.write(&format!("certs/{name}"), fs::read(format!("{out}/{name}")).expect("it was issued")));
    site.set_variable("QUIPU_CERTS", &certs);
    site.set_variable("QUIPU_USER", "database");
    site.set_variable("QUIPU_SECRET_FILE", &site.write("secret", &secret));
    let login = |host: &str, port: u16, password: &str| {
        let tls = format!("sslmode=verify-full sslrootcert={root} channel_binding=require");
        format!("host={host} hostaddr=127.0.0.1 port={port} user=replicator password={password} {tls}")
    };

    let (certificate_file, key_file) = (format!("ssl_cert_file = '{certificate}'"), format!("ssl_key_file = '{key}'"));
    let settings = ["ssl = on", &certificate_file, &key_file, "password_encryption = 'scram-sha-256'"];
    let mut primary = site.new_server(&settings).await;
    fs::remove_file(format!("{}/pg_hba.conf", primary.data())).expect("initdb writes it");
    let rules = ["host all postgres 127.0.0.1/32 trust", "hostssl replication replicator 127.0.0.1/32 scram-sha-256"];
    primary.add_lines("pg_hba.conf", &rules);
    primary.start().await;
    primary.sql(&format!("CREATE ROLE replicator LOGIN REPLICATION PASSWORD '{PASSWORD}'")).await;

    let source = login(HOST, primary.port(), PASSWORD);
    for (wrong, reason) in [
        (login(HOST, primary.port(), "wrong"), "password authentication failed"),
        (login("db.example.org", primary.port(), PASSWORD), "certificate"),
    ] {
        site.command(&["receive", "--source", &wrong]).is_refused().await.mentions(reason);
    }
    site.command(&["receive", "--source", &source, "--log", "other"]).is_refused().await.mentions("other");
    let mut receiver = site.spawn(&["receive", "--source", &source]);
    receiver.prints("streaming from").await;
    primary.has_synchronous_standby().await;
    site.command(&["backup", "--source", &source]).succeeds().await;
    ledger.add(&primary, 50).await;

    let password_file = site.write("password", format!("{PASSWORD}\n"));
    let serve = site.serve(&["--password-file", &password_file, "--tls-cert", &certificate, "--tls-key", &key]).await;
    let wrong = format!("{} replication=true", login(HOST, serve.port, "wrong"));
    let refused = site.tool("psql", &["-d", &wrong, "-c", "IDENTIFY_SYSTEM"]);
    refused.run().await.exits_with(2).mentions("password authentication failed");
    let mut standby = site.restore(&["--standby", &login(HOST, serve.port, PASSWORD)]).await;
    standby.start().await;
    standby.streams().await;
    ledger.add(&primary, 50).await;
    standby.catches_up_with(&primary).await;
    ledger.is_kept_by(&standby).await;

    primary.destroy().await;
    let restored = site.restored(&[]).await;
    ledger.is_kept_by(&restored).await;
    for text in [receiver.output(), serve.process.output(), restored.sql("SHOW restore_command").await] {
        assert!(!text.contains(PASSWORD) && !text.contains(&secret), "a password or a secret has leaked");
    }
}

//! The console behind a load balancer that chooses another node for each request, and behind a proxy that ends TLS.

use std::sync::Arc;

use quipu_protocol::environment::{Environment, Task};
use quipu_sdk::system;
use quipu_tests::{Browser, Cluster, HttpAnswer, Secured, eventually, http_get, http_request};

use crate::console::follow;

/// The name under which browsers reach the proxy.
const HOST: &str = "console.example.com";
const ORIGIN: &str = "https://console.example.com";

#[tokio::test(flavor = "multi_thread")]
async fn one_login_works_behind_a_load_balancer() {
    let Some(browser) = Browser::start().await else { return };
    let cluster = Secured::of(Cluster::of(3).with_http().prepare()).await;
    cluster.start_all().await;
    cluster.create("orders").await;
    let secret = cluster.user_with_secret("ann", "read,append", "orders").await;
    let (address, _balancer) = balance(&cluster).await;

    browser.opens(&format!("https://{address}/logs")).await;
    browser.types("user", "ann").await;
    browser.types("secret", &secret).await;
    browser.follows("Log in").await;
    for value in ["a", "b", "c"] {
        follow(&browser, &["Logs", "orders", "Append"]).await;
        browser.types("value", value).await;
        follow(&browser, &["Review", "Append to orders"]).await;
        browser.shows("Done.").await;
    }
    cluster.quipu(["read", "orders"]).succeeds().await.prints("a\nb\nc\n");
    browser.follows("Log out ann").await;
    browser.shows("Secret or password").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn form_of_one_node_is_confirmed_once_on_any_node() {
    let cluster = Cluster::of(3).with_http().prepare();
    for node in cluster.nodes() {
        node.add_flags(&["--set", &format!("server.console_hosts={HOST}")]);
    }
    cluster.start_all().await;
    cluster.create("orders").await;
    let proxy = Proxy { cluster: &cluster, cookie: String::new() };

    let form = proxy.send(1, "GET /change/append?log=orders", "").await;
    let fields = format!("log=orders&value=a&token={}", field(&form, "token"));
    let review = proxy.send(2, "POST /change/append", &fields).await;
    let confirmation = format!("{fields}&confirmed={}", field(&review, "confirmed"));
    assert_eq!(proxy.send(3, "POST /change/append", &confirmation).await.status, 303);
    for node in 1..=3 {
        let repeated = proxy.send(node, "POST /change/append", &confirmation).await;
        assert!(repeated.body.contains("confirmed already"), "{repeated:?}");
        let forged = proxy.send(node, "POST /change/append", "log=orders&value=b&confirmed=1&token=1.forged").await;
        assert!(forged.body.contains("not from your session"), "{forged:?}");
    }

    // A valid token does not help another site, because the first node checks the request before it forwards it.
    let another = format!("{fields}&confirmed=2");
    for (host, origin) in [(HOST, "https://evil.example"), ("evil.example", "http://evil.example")] {
        let headers = [("host", host), ("origin", origin)];
        let answer = http_request(&cluster.http_of(cluster.node(2)), "POST /change/append", &headers, &another).await;
        assert_eq!(answer.expect("an answer").status, 403, "{host} {origin}");
    }
    cluster.quipu(["read", "orders"]).succeeds().await.prints("a\n");

    cluster.node(1).kill();
    let unanswered = proxy.send(2, "POST /change/append", &another).await;
    assert!(unanswered.body.contains("from node 1, which does not answer"), "{unanswered:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_behind_a_proxy_that_ends_tls_begins_and_ends_on_all_nodes() {
    let cluster = Secured::of(Cluster::of(3).with_http().setting("server.console_proxy_ends_tls", 1).prepare()).await;
    for node in cluster.nodes() {
        node.add_flags(&["--set", &format!("server.console_hosts={HOST}")]);
    }
    cluster.start_all().await;
    let secret = cluster.user_with_secret("ann", "read", "*").await;
    let mut proxy = Proxy { cluster: &cluster, cookie: String::new() };

    let not_by_tls = [("host", HOST), ("x-forwarded-proto", "http")];
    let rebound = [("host", "evil.example"), ("x-forwarded-proto", "https")];
    for (headers, status) in [(&not_by_tls[..], 400), (&[("host", HOST)], 400), (&rebound, 403)] {
        let answer = http_request(&cluster.http_of(cluster.node(1)), "GET /logs", headers, "").await;
        assert_eq!(answer.expect("an answer").status, status, "{headers:?}");
    }

    proxy.log_in(1, &secret).await;
    let page = proxy.send(2, "GET /logs", "").await;
    assert!(page.body.contains("Log out ann") && page.head.contains("content-security-policy"), "{page:?}");
    let logout = proxy.send(3, "POST /logout", &format!("token={}", field(&page, "token"))).await;
    assert!(logout.head.contains("Max-Age=0"), "{logout:?}");
    for node in 1..=3 {
        assert_eq!(proxy.send(node, "GET /logs", "").await.status, 401, "a copy of the cookie is worthless");
    }

    proxy.log_in(1, &secret).await;
    cluster.node(1).kill();
    assert_eq!(proxy.send(2, "GET /logs", "").await.status, 401, "the session has ended with its node");
    proxy.log_in(2, &secret).await;
    eventually("the new session works on the other node", async || {
        let page = proxy.send(3, "GET /logs", "").await;
        if page.status == 200 { Ok(()) } else { Err(page.body) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_works_while_the_name_of_its_node_does_not_resolve() {
    let cluster = Cluster::of(1).with_http().prepare();
    let node = cluster.node(1);
    node.replace_argument("--peers", "1=nowhere.invalid:7001").add_flags(&["--insecure"]).start();
    eventually("the page has the cluster's state", async || {
        let (status, page) = http_get(&cluster.http_of(node), "/").await.map_err(|error| error.to_string())?;
        if status == 200 && page.contains("nowhere.invalid") { Ok(()) } else { Err(page) }
    })
    .await;
}

/// A proxy that ends TLS, with the cookie of the browser behind it.
struct Proxy<'a> {
    cluster: &'a Cluster,
    cookie: String,
}

impl Proxy<'_> {
    /// Sends a request of the browser to `node`, in plaintext.
    async fn send(&self, node: u64, method_and_path: &str, form: &str) -> HttpAnswer {
        let address = self.cluster.http_of(self.cluster.node(node));
        let headers = [("host", HOST), ("origin", ORIGIN), ("x-forwarded-proto", "https"), ("cookie", &self.cookie)];
        http_request(&address, method_and_path, &headers, form).await.expect("an answer")
    }

    /// Logs ann in on `node`, and keeps the cookie.
    async fn log_in(&mut self, node: u64, secret: &str) {
        let login = eventually("the login is accepted", async || {
            let answer = self.send(node, "POST /login", &format!("user=ann&secret={secret}")).await;
            if answer.status == 303 { Ok(answer) } else { Err(answer.body) }
        });
        self.cookie = between(&login.await.head, "set-cookie: ", ';').to_owned();
    }
}

/// Returns the value of a hidden field on `page`.
fn field<'a>(page: &'a HttpAnswer, name: &str) -> &'a str {
    between(&page.body, &format!("name=\"{name}\" value=\""), '"')
}

fn between<'a>(text: &'a str, before: &str, after: char) -> &'a str {
    let found = text.split_once(before).and_then(|(_, rest)| rest.split(after).next());
    found.unwrap_or_else(|| panic!("{before:?} is missing in {text}"))
}

/// Starts a load balancer that passes each connection to the next node. Returns its address, and its task.
async fn balance(cluster: &Cluster) -> (String, Task) {
    let Environment { network, tasks, .. } = system::environment();
    let mut listener = network.listen("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_address().expect("it listens").to_string();
    let consoles: Vec<String> = cluster.nodes().iter().map(|node| cluster.http_of(node)).collect();
    let spawner = Arc::clone(&tasks);
    let balancing = async move {
        // The tasks of the connections end with that of the balancer.
        let mut connections = Vec::new();
        for console in consoles.iter().cycle() {
            let (mut browser, _) = listener.accept().await.expect("a connection");
            let mut node = network.connect(console).await.expect("the node listens");
            let copying = async move { drop(tokio::io::copy_bidirectional(&mut browser, &mut node).await) };
            connections.push(spawner.spawn("balanced-connection", Box::pin(copying)));
        }
    };
    (address, tasks.spawn("balancer", Box::pin(balancing)))
}

//! A network namespace with an address of its own for every node. Packets between nodes can be
//! dropped and delayed, as between machines.
//!
//! ```text
//!   test, clients ── bridge 198.18.N.126 ─┬─ node 1: 198.18.N.1
//!                                         ├─ node 2: 198.18.N.2
//!                                         └─ …
//! ```
//!
//! To drop packets, the sender's neighbour table gets an unused MAC address for the receiver.
//! Losses therefore have a direction and cause no errors, and TCP connections resume afterwards.
//!
//! Requires Linux, iproute2 and root, which may create namespaces.

use std::path::Path;
use std::process::Command;

use quipu_protocol::NodeId;

/// MAC address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:fe";

/// Network namespaces of a cluster. Dropping the value removes them.
pub struct Hosts {
    /// Prefix of all names, unique among the clusters of all processes.
    name: String,
    /// First three bytes of the addresses, in 198.18.0.0/15, which is reserved for network tests.
    net: String,
    /// Last byte of an address, without the node's number.
    base: u64,
    nodes: u16,
}

/// Connections whose packets are lost until this value is dropped.
#[must_use = "packets pass again when it is dropped"]
pub struct Cut<'a> {
    hosts: &'a Hosts,
    lost: Vec<(NodeId, NodeId)>,
}

/// A link that is slow until this value is dropped.
#[must_use = "the link gets fast again when it is dropped"]
pub struct Slow<'a> {
    hosts: &'a Hosts,
    node: NodeId,
}

impl Hosts {
    /// Returns true if this machine allows network namespaces.
    pub fn can_be_made() -> bool {
        // Root in a container may lack the rights. The bridge disappears with the namespace of this trial.
        let trial = Command::new("unshare").args(["--net", "ip", "link", "add", "trial", "type", "bridge"]).output();
        trial.is_ok_and(|trial| trial.status.success())
    }

    /// Creates `nodes` namespaces. `number` has to be unique among the running clusters of this
    /// machine.
    pub(crate) fn make(nodes: u16, number: u16) -> Self {
        for name in abandoned_names() {
            remove(&name);
        }
        let net = format!("198.{}.{}", 18 + number / 512, number % 512 / 2);
        let base = u64::from(number % 2) * 128;
        let hosts = Self { name: format!("q{}-{number}", std::process::id()), net, base, nodes };
        remove(&hosts.name);
        ip(&["link", "add", &hosts.name, "type", "bridge"]);
        ip(&["addr", "add", &hosts.at(126), "dev", &hosts.name]);
        ip(&["link", "set", &hosts.name, "up"]);
        for node in (1..=u64::from(nodes)).map(NodeId::new) {
            let (space, outer) = (hosts.namespace(node), format!("{}.{node}", hosts.name));
            ip(&["netns", "add", &space]);
            ip(&["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &space]);
            ip(&["link", "set", &outer, "master", &hosts.name, "up"]);
            ip(&["-n", &space, "addr", "add", &hosts.at(node.get()), "dev", "eth0"]);
            ip(&["-n", &space, "link", "set", "eth0", "up"]);
            ip(&["-n", &space, "link", "set", "lo", "up"]);
        }
        hosts
    }

    /// Address of a node.
    pub(crate) fn address(&self, node: NodeId) -> String {
        format!("{}.{}", self.net, self.base + node.get())
    }

    /// The `i`-th address, with the length of its network prefix.
    fn at(&self, i: u64) -> String {
        format!("{}.{}/25", self.net, self.base + i)
    }

    /// Name of a node's namespace.
    pub(crate) fn namespace(&self, node: NodeId) -> String {
        format!("{}-{node}", self.name)
    }

    /// Drops all packets from `from` to `to`.
    pub fn lose(&self, from: NodeId, to: NodeId) -> Cut<'_> {
        self.cut(vec![(from, to)])
    }

    /// Drops all packets between `node` and the other nodes, in both directions. Clients still
    /// reach it.
    pub fn cut_off(&self, node: NodeId) -> Cut<'_> {
        let others = (1..=u64::from(self.nodes)).map(NodeId::new).filter(|other| *other != node);
        self.cut(others.flat_map(|other| [(node, other), (other, node)]).collect())
    }

    /// Drops all packets from `node` to the other nodes. It still receives theirs.
    pub fn lose_outgoing(&self, node: NodeId) -> Cut<'_> {
        let others = (1..=u64::from(self.nodes)).map(NodeId::new).filter(|other| *other != node);
        self.cut(others.map(|other| (node, other)).collect())
    }

    /// Limits the sending rate of `node`, in kilobits per second.
    pub fn slow_down(&self, node: NodeId, kilobits: u32) -> Slow<'_> {
        let (space, rate) = (self.namespace(node), format!("{kilobits}kbit"));
        let limit = ["rate", &rate, "burst", "16kb", "latency", "400ms"];
        run(
            "ip",
            &[&["netns", "exec", &space, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf"], &limit[..]].concat(),
        );
        Slow { hosts: self, node }
    }

    fn cut(&self, lost: Vec<(NodeId, NodeId)>) -> Cut<'_> {
        for (from, to) in &lost {
            let neighbour =
                ["neigh", "replace", &self.address(*to), "lladdr", UNUSED_MAC, "nud", "permanent", "dev", "eth0"];
            ip(&[&["-n", &self.namespace(*from)], &neighbour[..]].concat());
        }
        Cut { hosts: self, lost }
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        for (from, to) in &self.lost {
            let address = self.hosts.address(*to);
            ip(&["-n", &self.hosts.namespace(*from), "neigh", "del", &address, "dev", "eth0"]);
        }
    }
}

impl Drop for Slow<'_> {
    fn drop(&mut self) {
        let space = self.hosts.namespace(self.node);
        run("ip", &["netns", "exec", &space, "tc", "qdisc", "del", "dev", "eth0", "root"]);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        remove(&self.name);
    }
}

/// Name prefixes of namespaces whose tests ended without removing them.
fn abandoned_names() -> Vec<String> {
    let listed = ip(&["-o", "link", "show", "type", "bridge"]);
    let names = listed.lines().filter_map(|line| line.split(": ").nth(1));
    let is_abandoned = |name: &&str| {
        let process = name.strip_prefix('q').and_then(|rest| rest.split_once('-'));
        process.and_then(|(id, _)| id.parse().ok()).is_some_and(|id: u32| !Path::new(&format!("/proc/{id}")).exists())
    };
    names.filter(is_abandoned).map(str::to_owned).collect()
}

/// Removes all namespaces and links with this name prefix.
fn remove(name: &str) {
    // Removing a namespace removes its end of the link too, but with a delay.
    let ends = format!("{name}.");
    let listed = ip(&["-o", "link", "show", "type", "veth"]);
    for end in listed.lines().filter_map(|line| line.split(": ").nth(1)?.split('@').next()) {
        if end.starts_with(&ends) {
            ip(&["link", "del", end]);
        }
    }
    let prefix = format!("{name}-");
    let listed = ip(&["netns", "list"]);
    for space in listed.lines().filter_map(|line| line.split_whitespace().next()) {
        if space.starts_with(&prefix) {
            ip(&["netns", "del", space]);
        }
    }
    if ip(&["-o", "link", "show", "type", "bridge"]).contains(&format!(" {name}:")) {
        ip(&["link", "del", name]);
    }
}

fn ip(arguments: &[&str]) -> String {
    run("ip", arguments)
}

fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap_or_else(|error| panic!("{program}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    // A second panic, while the values of a failed test are dropped, would hide the first one.
    let succeeded = output.status.success() || std::thread::panicking();
    assert!(succeeded, "{program} {}: {stderr}", arguments.join(" "));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

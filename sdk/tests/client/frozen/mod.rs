//! A network whose connections can be made to hang: they stay open and transfer nothing.

use std::io;

use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network};
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::watch;

pub(crate) struct Freezer {
    inner: Environment,
    freezes: watch::Sender<()>,
}

impl Freezer {
    pub(crate) fn around(inner: Environment) -> Self {
        Self { inner, freezes: watch::Sender::default() }
    }

    /// Freezes all connections that are open by now.
    pub(crate) fn freeze(&self) {
        self.freezes.send_replace(());
    }
}

impl Network for Freezer {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let mut far = self.inner.network.connect(address).await?;
            let ((ours, mut near), mut freezes) = (duplex(4096), self.freezes.subscribe());
            let relay = async move {
                tokio::select! {
                    biased;
                    _ = freezes.changed() => std::future::pending().await,
                    _ = copy_bidirectional(&mut near, &mut far) => {}
                }
            };
            self.inner.tasks.spawn("relay", Box::pin(relay)).detach();
            Ok(Box::new(ours) as _)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.network.listen(address)
    }
}

//! Headless Chromium, driven by [WebDriver](https://www.w3.org/TR/webdriver2/).

use std::io;
use std::process::Stdio;

use quipu_sdk::system;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, MutexGuard};

use crate::{Ports, eventually, not_tested, within};

/// Only one browser runs at a time. Each has dozens of threads, and several would leave the nodes too
/// little of two cores to answer within the console's time limits.
static TURN: Mutex<()> = Mutex::const_new(());

/// One window. Its methods wait for the page, and panic if it never gets there.
pub struct Browser {
    driver: Child,
    ports: Ports,
    /// Beginning of the paths of commands.
    session: String,
    _profile: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Browser {
    /// Returns `None`, and says so, if chromedriver is not installed.
    pub async fn start() -> Option<Self> {
        let turn = TURN.lock().await;
        let (ports, profile) = (Ports::take(), tempfile::tempdir().expect("a directory"));
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", ports.first())).env("TMPDIR", profile.path()).process_group(0);
        let Ok(driver) = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() else {
            not_tested("chromedriver is missing: run scripts/set-up chromium");
            return None;
        };
        let mut browser = Self { driver, ports, session: "/session".to_owned(), _profile: profile, _turn: turn };
        let flags = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--window-size=1280,900",
        ];
        let wanted = json!({ "capabilities": { "alwaysMatch": { "acceptInsecureCerts": true, "goog:chromeOptions": { "args": flags } } } });
        let session = eventually("Chromium runs", async || browser.post("", wanted.clone()).await).await;
        browser.session = format!("/session/{}", session["sessionId"].as_str().expect("an id"));
        Some(browser)
    }

    /// Loads a page.
    pub async fn opens(&self, url: &str) {
        self.post("/url", json!({ "url": url })).await.expect("the page loads");
    }

    /// Clicks the first link or button with this text, and waits for the page to which it leads.
    pub async fn follows(&self, label: &str) {
        self.evaluates("window.isOld = true").await;
        self.clicks(label).await;
        self.reaches(label, "!window.isOld && document.readyState == 'complete'").await;
    }

    /// Clicks the first link or button with this text.
    pub async fn clicks(&self, label: &str) {
        self.acts(&format!("(//a|//button)[normalize-space()='{label}']"), "click", json!({})).await;
    }

    /// Replaces the text of an input.
    pub async fn types(&self, name: &str, text: &str) {
        let input = format!("//label/*[@name='{name}']");
        self.acts(&input, "clear", json!({})).await;
        self.acts(&input, "value", json!({ "text": text })).await;
    }

    /// Clicks a checkbox.
    pub async fn ticks(&self, name: &str) {
        self.acts(&format!("//label/*[@name='{name}']"), "click", json!({})).await;
    }

    /// Waits until the page shows `text`, without loading it again. Returns all of its text.
    pub async fn shows(&self, text: &str) -> String {
        self.reaches(text, &format!("document.body.innerText.includes({})", json!(text))).await
    }

    /// Returns the value of an expression of JavaScript.
    pub async fn evaluates(&self, expression: &str) -> Value {
        self.script(expression).await.expect("the script runs")
    }

    async fn reaches(&self, what: &str, condition: &str) -> String {
        eventually(&format!("the browser gets to {what:?}"), async || {
            let state = self.script(&format!("[{condition}, document.body.innerText]")).await?;
            let text = state[1].as_str().unwrap_or_default().to_owned();
            if state[0] == true { Ok(text) } else { Err(text) }
        })
        .await
    }

    async fn script(&self, expression: &str) -> Result<Value, String> {
        self.post("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] })).await
    }

    async fn acts(&self, xpath: &str, action: &str, body: Value) {
        eventually(&format!("{action} of {xpath}"), async || {
            let Ok(found) = self.post("/element", json!({ "using": "xpath", "value": xpath })).await else {
                return Err(self.script("document.body.innerText").await?.to_string());
            };
            let id = found.as_object().and_then(|element| element.values().next()?.as_str()).expect("an id");
            self.post(&format!("/element/{id}/{action}"), body.clone()).await
        })
        .await;
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        let (address, body) = (format!("127.0.0.1:{}", self.ports.first()), body.to_string());
        let request = format!(
            "POST {}{path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\n\r\n{body}",
            self.session,
            body.len()
        );
        let asked = async {
            let mut connection = BufReader::new(system::environment().network.connect(&address).await?);
            connection.write_all(request.as_bytes()).await?;
            let (mut head, mut body) = (String::new(), Vec::new());
            while connection.read_line(&mut head).await? > 2 {}
            let length =
                head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
            connection.take(length.unwrap_or(0)).read_to_end(&mut body).await?;
            io::Result::Ok(serde_json::from_slice::<Value>(&body)?["value"].take())
        };
        let value = within(asked).await.map_err(|error| error.to_string())?;
        if value["error"].is_null() { Ok(value) } else { Err(value["message"].to_string()) }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

//! An administrator, and users whose rights it changes while they work.
//!
//! ```text
//!   create ─▶ grant ─▶ revoke, grant, set quotas, rotate … ─▶ delete, revoke the key, or expire
//!      └─▶ sessions ──────────────────────────────────────────────── until after the limit ─▶
//! ```
//!
//! One user has a secret, and one a certificate. Each is replaced by a new one after its end. Strangers
//! try the same calls. [`AccessHistory`] judges the answers.

mod login;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use quipu_sdk::{
    Access, AccessError, Action, KeyId, LogName, LogPattern, Login, Permission, Quota, Quotas, Secret, Subject,
    UserName,
};

use super::Context;
use crate::checkers::access::{AccessHistory, Administered, Change, Fact};
use crate::environment::clock::{now, wall_at};
use crate::environment::tls::{Certificates, Holder};
use login::{Credential, Running};

/// Maximum number of changes between a user's first grants and its end.
const MAX_CHANGES: u64 = 6;
/// Time beyond the limit of revocations in which users keep trying.
const OVERTIME: Duration = Duration::from_millis(700);
/// Time for which a stranger tries.
const VISIT: Duration = Duration::from_millis(500);
/// Longest pause between two strangers, in milliseconds.
const STRANGERS_PAUSE_MS: u64 = 3_000;
/// Interval at which waits check if they have to end.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Exceeds the rounding of wall clocks, and the differences between hosts within a tick.
const CLOCK_MARGIN: Duration = Duration::from_millis(20);

impl Context {
    fn access(&self, change: impl FnOnce(&mut AccessHistory)) {
        change(&mut self.shared.access.lock());
    }

    fn tick_ends(&self) -> Duration {
        self.tick_began() + self.shared.tick
    }

    fn certificates(&self) -> Option<Arc<Certificates>> {
        self.host.identity.as_ref().map(|identity| Arc::clone(&identity.certificates))
    }

    /// Makes an administrative call, which gives each of `effects` its value within its delay. Returns
    /// `None` if the outcome is unknown.
    async fn administer<T>(
        &self,
        method: &'static str,
        subject: String,
        effects: &[(Fact, bool, Duration)],
        call: impl Future<Output = Result<T, AccessError>>,
    ) -> Option<()> {
        let began = self.tick_began();
        for &(fact, holds, _) in effects {
            self.access(|history| history.change(fact, Change { holds, began, done: None }));
        }
        call.await.ok()?;
        for &(fact, _, delay) in effects {
            self.access(|history| history.acknowledge(fact, self.tick_ends() + delay));
        }
        self.access(|history| history.administered(Administered { method, subject, began }));
        Some(())
    }

    /// Waits for `length`, or until the work ends.
    async fn keep_working_for(&self, length: Duration) {
        let end = now() + length;
        while self.is_working() && now() < end {
            self.environment.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until a revocation has to be in force, and a little longer.
    async fn outlast_revocation(&self) {
        self.keep_working_for(self.shared.revocation_limit.unwrap_or_default() + OVERTIME).await;
    }
}

pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let (log, Some(certificates)) = (context.log(log), context.certificates()) else { return };
    let with_secret = Box::pin(users(&context, &log, pause_ms, None));
    let with_certificate = Box::pin(users(&context, &log, pause_ms, Some(&*certificates)));
    join3(with_secret, with_certificate, strangers(&context, &log, &certificates)).await;
}

/// Revokes the keys that rotations have replaced.
pub(super) async fn revoke_keys(context: Context) {
    let Some(certificates) = context.certificates() else { return };
    let access = context.client.access();
    while context.is_working() {
        match certificates.take_discarded() {
            Some(key) => _ = context.administer("RevokeKey", key.to_string(), &[], access.revoke_key(key)).await,
            None => context.environment.clock.sleep(CHECK_INTERVAL).await,
        }
    }
}

/// Runs one user after the other: with a certificate of `certificates`, or else with a secret.
async fn users(context: &Context, log: &LogName, pause_ms: u64, certificates: Option<&Certificates>) {
    while context.is_working() {
        let number = context.shared.counters.identity();
        let mut user = User {
            context,
            access: context.client.access(),
            log,
            number,
            name: user_name(number),
            login: context.shared.counters.identity(),
            key: None,
            granted: Vec::new(),
            interruptions: 0,
            sessions: Vec::new(),
        };
        // After an unknown outcome, the order of further changes would be unknown too.
        if user.live(pause_ms, certificates).await.is_some() {
            context.outlast_revocation().await;
        }
        Running::end_all(user.sessions).await;
        context.pause(pause_ms).await;
    }
}

/// Tries with logins that are never valid.
async fn strangers(context: &Context, log: &LogName, certificates: &Certificates) {
    loop {
        context.pause(STRANGERS_PAUSE_MS).await;
        if !context.is_working() {
            return;
        }
        let number = context.shared.counters.identity();
        let credential = match context.below(4) {
            0 => Credential::Certificate(certificates.forge(Subject::User(UserName::admin()))),
            1 => Credential::Certificate(certificates.issue(Subject::User(user_name(number)), None)),
            2 => Credential::Certificate(Holder::ANONYMOUS),
            _ => Credential::Plaintext,
        };
        let session = Running::start(context, log, number, number, credential);
        context.keep_working_for(VISIT).await;
        Running::end_all(vec![session]).await;
    }
}

fn user_name(number: u64) -> UserName {
    format!("user-{number}").parse().expect("a good name")
}

/// A user, as its administrator knows it. Methods return `None` after an unknown outcome.
struct User<'a> {
    context: &'a Context,
    access: Access,
    log: &'a LogName,
    number: u64,
    name: UserName,
    /// Number of its newest login.
    login: u64,
    /// Key of its certificate; `None` if it has a secret.
    key: Option<KeyId>,
    granted: Vec<Action>,
    interruptions: u64,
    /// One for each login that it has had.
    sessions: Vec<Running>,
}

impl User<'_> {
    /// Creates the user, changes it, and ends its access.
    async fn live(&mut self, pause_ms: u64, certificates: Option<&Certificates>) -> Option<()> {
        let context = self.context;
        let expires_at = self.create(certificates).await?;
        for action in [Action::Read, Action::Append] {
            context.pause(pause_ms).await;
            self.toggle(action).await?;
        }
        for _ in 0..context.below(MAX_CHANGES + 1) {
            context.pause(pause_ms).await;
            if !context.is_working() {
                return Some(());
            }
            match context.below(6) {
                0 => self.set_quotas().await?,
                1 if self.key.is_none() => self.rotate().await?,
                choice => self.interrupt(if choice < 4 { Action::Read } else { Action::Append }, pause_ms).await?,
            }
        }
        context.pause(pause_ms).await;
        if let Some(expires_at) = expires_at {
            context.keep_working_for(expires_at.saturating_sub(now())).await;
            return Some(());
        }
        match self.key.filter(|_| context.below(2) == 0) {
            Some(key) => {
                let effects = [(Fact::Login(self.login), false, Duration::ZERO)];
                context.administer("RevokeKey", key.to_string(), &effects, self.access.revoke_key(key)).await
            }
            None => {
                let effects = [(Fact::User(self.number), false, Duration::ZERO)];
                context
                    .administer("DeleteUser", self.name.to_string(), &effects, self.access.delete_user(&self.name))
                    .await
            }
        }
    }

    /// Creates the user and starts its session. Returns the end of its certificate, if that comes soon.
    async fn create(&mut self, certificates: Option<&Certificates>) -> Option<Option<Duration>> {
        let context = self.context;
        let secret = certificates.is_none().then(|| self.access.generate_secret());
        let effects = [Fact::User(self.number), Fact::Login(self.login)].map(|fact| (fact, true, Duration::ZERO));
        let call = self.access.create_user(&self.name, secret.as_ref(), Quotas::default());
        context.administer("CreateUser", self.name.to_string(), &effects, call).await?;
        let Some(certificates) = certificates else {
            self.log_in_with(&secret?);
            return Some(None);
        };
        let expires = context.shared.has_exact_clocks && context.below(2) == 0;
        let expires_at = expires.then(|| now() + Duration::from_millis(500 + context.below(3_000)));
        if let Some(at) = expires_at {
            let expiry = Change { holds: false, began: at - CLOCK_MARGIN, done: Some(at + CLOCK_MARGIN) };
            context.access(|history| history.change(Fact::Login(self.login), expiry));
        }
        let holder = certificates.issue(Subject::User(self.name.clone()), expires_at.map(wall_at));
        self.key = certificates.of(holder).map(|certificate| certificate.key);
        self.log_in(Credential::Certificate(holder));
        Some(expires_at)
    }

    /// Takes an action away and allows it again, soon or after the limit. Every second time, a denial does that.
    async fn interrupt(&mut self, action: Action, pause_ms: u64) -> Option<()> {
        let is_by_denial = self.interruptions % 2 == 1;
        self.interruptions += 1;
        if is_by_denial {
            self.change_denial(action, false).await?;
        } else {
            self.toggle(action).await?;
        }
        match self.context.below(2) {
            0 => self.context.outlast_revocation().await,
            _ => self.context.pause(pause_ms).await,
        }
        if is_by_denial { self.change_denial(action, true).await } else { self.toggle(action).await }
    }

    /// Adds or removes a denial of an action that is granted, so that the user `may_act` or not.
    async fn change_denial(&self, action: Action, may_act: bool) -> Option<()> {
        let subject = self.name.to_string();
        let effects = [(Fact::Permission(self.number, action), may_act, Duration::ZERO)];
        let denials = [Permission::deny(action, LogPattern::from(self.log).into())];
        if may_act {
            self.context.administer("Revoke", subject, &effects, self.access.revoke(&self.name, &denials)).await
        } else {
            self.context.administer("Grant", subject, &effects, self.access.grant(&self.name, &denials)).await
        }
    }

    /// Grants a permission that the user lacks, or revokes one that it has.
    async fn toggle(&mut self, action: Action) -> Option<()> {
        let grants = !self.granted.contains(&action);
        let subject = self.name.to_string();
        let effects = [(Fact::Permission(self.number, action), grants, Duration::ZERO)];
        let permissions = [Permission::allow(action, LogPattern::from(self.log).into())];
        if grants {
            self.granted.push(action);
            self.context.administer("Grant", subject, &effects, self.access.grant(&self.name, &permissions)).await
        } else {
            self.granted.retain(|granted| *granted != action);
            self.context.administer("Revoke", subject, &effects, self.access.revoke(&self.name, &permissions)).await
        }
    }

    /// Sets byte quotas that refuse, delay, or do nothing.
    async fn set_quotas(&self) -> Option<()> {
        let rate = || match self.context.below(4) {
            0 => None,
            1 => Some(5_000),
            _ => Some(500),
        };
        let quotas = Quotas::default().with(Quota::AppendRate, rate()).with(Quota::ReadRate, rate());
        self.context
            .administer("SetQuotas", self.name.to_string(), &[], self.access.set_quotas(&self.name, quotas))
            .await
    }

    /// Replaces the secret. The session with the old one continues.
    async fn rotate(&mut self) -> Option<()> {
        let context = self.context;
        let keeps = context.shared.has_exact_clocks && context.below(2) == 0;
        let keep_old = Duration::from_millis(if keeps { 1 + context.below(1_000) } else { 0 });
        let secret = self.access.generate_secret();
        let login = context.shared.counters.identity();
        let effects =
            [(Fact::Login(self.login), false, keep_old + CLOCK_MARGIN), (Fact::Login(login), true, Duration::ZERO)];
        let call = self.access.rotate_secret(&self.name, &secret, keep_old);
        context.administer("RotateSecret", self.name.to_string(), &effects, call).await?;
        self.login = login;
        self.log_in_with(&secret);
        Some(())
    }

    fn log_in_with(&mut self, secret: &Secret) {
        self.log_in(Credential::Secret(Login::new(self.name.clone(), secret)));
    }

    fn log_in(&mut self, credential: Credential) {
        self.sessions.push(Running::start(self.context, self.log, self.number, self.login, credential));
    }
}

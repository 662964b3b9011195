//! The replicated state: values and locks. It knows no clock.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All values and locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct State {
    /// Number of changes so far. Each token is the number of a change.
    pub revision: u64,
    /// Each value, with the token of its write.
    pub values: BTreeMap<String, (String, u64)>,
    /// The locks that are held.
    pub locks: BTreeMap<String, Lock>,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lock {
    /// Name of the holder.
    pub owner: String,
    /// Fencing token of the holder. It is greater than the token of every earlier holder.
    pub token: u64,
    /// Revision at which the lock was last acquired or renewed.
    pub renewal: u64,
    /// Time to live in milliseconds, counted from the last renewal.
    pub ttl_ms: u32,
}

/// A request for one key, or for the lock of that name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Reads a value.
    Get(String),
    /// Writes a value. The fields are the key and the value.
    Put(String, String),
    /// Acquires or renews a lock. The fields are its name, the owner, and the time to live in milliseconds.
    Acquire(String, String, u32),
    /// Releases the named lock, if its fencing token is the given one.
    Release(String, u64),
    /// Releases the named lock, unless it has been renewed since the given revision.
    Expire(String, u64),
}

/// The answer to any request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// False if there is no such value, or if the lock is not the caller's.
    pub ok: bool,
    /// The value, or the owner of the lock.
    pub value: Option<String>,
    /// Fencing token of that value or owner; 0 if there is none.
    pub token: u64,
}

impl State {
    /// Reads a value.
    pub fn get(&self, key: &str) -> Answer {
        let found = self.values.get(key).cloned();
        found.map(|(value, token)| Answer { ok: true, value: Some(value), token }).unwrap_or_default()
    }

    /// Executes a request.
    pub fn execute(&mut self, request: Request) -> Answer {
        match request {
            Request::Get(key) => self.get(&key),
            Request::Put(key, value) => {
                self.revision += 1;
                self.values.insert(key.clone(), (value, self.revision));
                self.get(&key)
            }
            Request::Acquire(name, owner, ttl_ms) => {
                let token = self.revision + 1;
                let lock = self.locks.entry(name).or_insert(Lock { owner: owner.clone(), token, renewal: 0, ttl_ms });
                if lock.owner == owner {
                    self.revision = token;
                    lock.renewal = token;
                    // A late copy of an old request must not shorten what a newer one was promised.
                    lock.ttl_ms = ttl_ms.max(lock.ttl_ms);
                }
                Answer { ok: lock.owner == owner, value: Some(lock.owner.clone()), token: lock.token }
            }
            Request::Release(name, token) => self.release_if(&name, |lock| lock.token == token),
            Request::Expire(name, renewal) => self.release_if(&name, |lock| lock.renewal == renewal),
        }
    }

    fn release_if(&mut self, name: &str, should_release: impl Fn(&Lock) -> bool) -> Answer {
        let Some(lock) = self.locks.get(name) else { return Answer::default() };
        let answer = Answer { ok: should_release(lock), value: Some(lock.owner.clone()), token: lock.token };
        if answer.ok {
            self.locks.remove(name);
        }
        answer
    }
}

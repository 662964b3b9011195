//! Limits of the rate at which a user's password can be guessed at one node.
//!
//! A limit on the user alone would let anybody lock it out, and one on the address alone would not stop a botnet. So
//! failed logins are counted twice:
//!
//! | failures of a user | at once | then |
//! |---|---|---|
//! | from one address | 20 | 1 per second |
//! | from all addresses that are not *familiar* | 100 | 5 per second |
//!
//! An address is familiar if the user has logged in from it. Strangers therefore cannot keep a known client out, and one
//! client with an outdated password keeps no other machine out. Successful logins are not counted.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::UserName;
use quipu_state::AccessRules;

const OF_ADDRESS: Rate = Rate { at_once: 20, interval: Duration::from_secs(1) };
const OF_STRANGERS: Rate = Rate { at_once: 100, interval: Duration::from_millis(200) };
/// Maximum number of familiar addresses of a user. The one with the oldest login is removed first.
const MAX_FAMILIAR: usize = 256;

/// The recent logins of the users that have a password.
#[derive(Default)]
pub(super) struct Guesses(Mutex<BTreeMap<UserName, Logins>>);

#[derive(Default)]
struct Logins {
    /// Ordered by their last login, newest first.
    familiar: VecDeque<IpAddr>,
    /// The addresses with recent failures. The two rates and [`MAX_FAMILIAR`] bound their number.
    by_address: BTreeMap<IpAddr, Debt>,
    of_strangers: Debt,
}

struct Rate {
    at_once: u32,
    interval: Duration,
}

/// Recent failures, as the monotonic time at which the last of them stops counting.
#[derive(Clone, Copy, Default)]
struct Debt(Duration);

impl Debt {
    fn allows(self, rate: &Rate, now: Duration) -> bool {
        self.0 + rate.interval <= now + rate.interval * rate.at_once
    }

    fn add(&mut self, rate: &Rate, now: Duration) {
        self.0 = self.0.max(now) + rate.interval;
    }
}

impl Guesses {
    /// Returns true if a password of `user` that comes from `address` may be checked.
    pub(super) fn allows(&self, user: &UserName, address: IpAddr, now: Duration) -> bool {
        let address = machine_of(address);
        let users = self.0.lock();
        let Some(logins) = users.get(user) else { return true };
        let of_address = logins.by_address.get(&address).copied().unwrap_or_default();
        let is_admitted = logins.familiar.contains(&address) || logins.of_strangers.allows(&OF_STRANGERS, now);
        is_admitted && of_address.allows(&OF_ADDRESS, now)
    }

    pub(super) fn on_failure(&self, user: &UserName, address: IpAddr, now: Duration) {
        let address = machine_of(address);
        let mut users = self.0.lock();
        let logins = users.entry(user.clone()).or_default();
        logins.by_address.retain(|_, debt| debt.0 > now);
        logins.by_address.entry(address).or_default().add(&OF_ADDRESS, now);
        if !logins.familiar.contains(&address) {
            logins.of_strangers.add(&OF_STRANGERS, now);
        }
    }

    /// Makes `address` familiar. Its failures remain, since a guesser may share the address with a real client.
    pub(super) fn on_success(&self, user: &UserName, address: IpAddr) {
        let address = machine_of(address);
        let mut users = self.0.lock();
        let familiar = &mut users.entry(user.clone()).or_default().familiar;
        familiar.retain(|other| *other != address);
        familiar.push_front(address);
        familiar.truncate(MAX_FAMILIAR);
    }

    /// Removes the users that were deleted.
    pub(super) fn retain_users_of(&self, rules: &AccessRules) {
        self.0.lock().retain(|user, _| rules.user(user).is_some());
    }
}

/// Returns the part of an address that identifies a machine. With IPv6, one machine may have all addresses of a /64.
fn machine_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn ann() -> UserName {
        "ann".parse().expect("a name")
    }

    fn host(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    /// Guesses until the limit is reached, and returns the number of guesses.
    fn guess(guesses: &Guesses, address: IpAddr, now: Duration) -> usize {
        let mut count = 0;
        while guesses.allows(&ann(), address, now) {
            guesses.on_failure(&ann(), address, now);
            count += 1;
        }
        count
    }

    #[test]
    fn one_address_is_slowed_down_and_keeps_nobody_else_out() {
        let guesses = Guesses::default();
        assert_eq!(guess(&guesses, host(1), NOW), 20);
        assert!(guesses.allows(&ann(), host(2), NOW));
        assert!(guesses.allows(&"bob".parse().expect("a name"), host(1), NOW));
        guesses.on_success(&ann(), host(1));
        assert_eq!(guess(&guesses, host(1), NOW + Duration::from_secs(3)), 3);
    }

    #[test]
    fn many_addresses_share_a_limit_that_spares_familiar_ones() {
        let guesses = Guesses::default();
        guesses.on_success(&ann(), host(0));
        let all_guess = |now| (1..=255).map(|number| guess(&guesses, host(number), now)).sum::<usize>();
        assert_eq!(all_guess(NOW), 100);
        assert_eq!(all_guess(NOW + Duration::from_secs(2)), 10);
        assert!(guesses.allows(&ann(), host(0), NOW + Duration::from_secs(2)));
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_as_one() {
        let guesses = Guesses::default();
        let address = |text: &str| text.parse().expect("an address");
        assert_eq!(guess(&guesses, address("2001:db8::1"), NOW), 20);
        assert_eq!(guess(&guesses, address("2001:db8::2"), NOW), 0);
        assert_eq!(guess(&guesses, address("2001:db8:0:1::1"), NOW), 20);
    }
}

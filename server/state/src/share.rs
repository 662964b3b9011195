//! The rule by which users share a limit of a log.
//!
//! A user may take more only while it has less than is free. So the first user gets half of the limit, the second a
//! quarter, and no single user takes the rest. The rule needs no setting, and is the same on all replicas.

/// Returns true if a user may take `more` of `limit`. All users together have `used`, of which this user has `own`.
///
/// Without access control there are no users to protect from each other: `own` is 0 then.
pub(crate) const fn has_room(limit: usize, used: usize, own: usize, more: usize) -> bool {
    used + own + more <= limit
}

/// Returns how much more of `limit` a user may take, one by one, by the rule of [`has_room`].
pub(crate) const fn room(limit: usize, used: usize, own: usize) -> usize {
    limit.saturating_sub(used + own).div_ceil(2)
}

#[cfg(test)]
mod tests {
    use super::{has_room, room};

    #[test]
    fn each_user_gets_half_of_what_the_earlier_ones_have_left() {
        let mut used = 0;
        for share in [500, 250, 125] {
            let refused_at = (0..).find(|own| !has_room(1_000, used + own, *own, 1));
            assert_eq!(refused_at, Some(share));
            assert_eq!(room(1_000, used, 0), share);
            used += share;
        }
    }
}

use super::*;

fn range(start: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset::new(start), Offset::new(end))
}

fn new(holder: &str, offset: u64) -> stored::HoldLease {
    stored::HoldLease { holder: holder.to_owned(), offset: Some(offset), ms: 100, ..Default::default() }
}

/// Applies a request. Returns the holder's grant and offset afterwards.
fn ask(leases: &mut Leases, wanted: stored::HoldLease, now: i64) -> Option<(u64, u64)> {
    let holder = wanted.holder.clone();
    leases.hold(wanted, Timestamp::new(now), range(10, 50));
    leases.held.get(&holder).map(|held| (held.grant, held.offset.get()))
}

/// Requests a grant, with the current number of the last grant.
fn hold(leases: &mut Leases, holder: &str, offset: u64) -> Option<(u64, u64)> {
    let after = leases.granted;
    ask(leases, stored::HoldLease { after, ..new(holder, offset) }, 0)
}

#[test]
fn renewal_keeps_or_moves_the_offset_and_never_creates_a_lease() {
    let mut leases = Leases::default();
    let renew = |leases: &mut Leases, offset| ask(leases, stored::HoldLease { offset, grant: 1, ..new("a", 0) }, 50);
    assert_eq!(renew(&mut leases, None), None);
    hold(&mut leases, "a", 20);
    let offsets = [None, Some(30), Some(9), Some(51)].map(|offset| renew(&mut leases, offset).unwrap().1);
    assert_eq!(offsets, [20, 30, 30, 30]);
    for (now, left) in [(149, 1), (150, 0)] {
        leases.expire(Timestamp::new(now));
        assert_eq!(leases.holds().count(), left);
    }
}

#[test]
fn late_request_for_a_former_grant_does_not_affect_the_next_one() {
    let mut leases = Leases::default();
    let first = stored::HoldLease { request_id: 7, ..new("a", 20) };
    assert_eq!(ask(&mut leases, first.clone(), 0), Some((1, 20)));
    leases.release("a", 1);
    assert_eq!(ask(&mut leases, first.clone(), 1), None, "it is not held again");
    let second = stored::HoldLease { request_id: 8, after: 1, ..new("a", 30) };
    for request in [second.clone(), first, stored::HoldLease { grant: 1, request_id: 9, ..new("a", 40) }, second] {
        leases.release("a", 1);
        assert_eq!(ask(&mut leases, request, 2), Some((2, 30)));
    }
}

#[test]
fn request_from_before_all_remembered_grants_is_ignored() {
    let mut leases = Leases::default();
    for _ in 0..=REMEMBERED_GRANTS {
        hold(&mut leases, "b", 20);
    }
    let slow = |after| stored::HoldLease { request_id: 7, after, ..new("a", 20) };
    assert_eq!([0, 1].map(|after| ask(&mut leases, slow(after), 1)), [None, Some((66, 20))]);
}

#[test]
fn repeated_renewal_does_not_undo_later_ones() {
    let mut leases = Leases::default();
    hold(&mut leases, "a", 20);
    let mut renew = |offset, request_id| {
        ask(&mut leases, stored::HoldLease { grant: 1, request_id, ..new("a", offset) }, 0).unwrap().1
    };
    assert_eq!([renew(30, 1), renew(25, 2), renew(30, 1)], [30, 25, 25]);
    for id in 3..=9 {
        renew(26, id);
    }
    assert_eq!([renew(25, 2), renew(26, 10), renew(25, 2)], [26, 26, 25], "only the last 8 are remembered");
}

#[test]
fn number_of_leases_and_length_of_names_are_limited() {
    let mut leases = Leases::default();
    for bad in [String::new(), "x".repeat(MAX_LEASE_HOLDER_BYTES + 1)] {
        assert_eq!(hold(&mut leases, &bad, 20), None);
    }
    for n in 0..MAX_LEASES {
        hold(&mut leases, &n.to_string(), 20);
    }
    assert_eq!([hold(&mut leases, "one more", 20), hold(&mut leases, "7", 21)], [None, Some((101, 21))]);
}

#[test]
fn snapshot_restores_the_same_leases_and_an_invalid_one_is_refused() {
    let mut leases = Leases::default();
    for (holder, request_id) in [("gone", 4), ("a", 5), ("b", 6)] {
        ask(&mut leases, stored::HoldLease { request_id, ..new(holder, 20) }, 0).unwrap();
    }
    ask(&mut leases, stored::HoldLease { grant: 2, request_id: 7, ..new("a", 20) }, 0).unwrap();
    leases.release("gone", 1);
    let snapshot = |start, end| {
        let mut snapshot = stored::LogState { start, end, ..stored::LogState::default() };
        leases.snapshot(&mut snapshot);
        snapshot
    };
    assert_eq!(Leases::from_snapshot(&mut snapshot(20, 50)).unwrap(), leases);
    let refused = |snapshot: &mut stored::LogState| Leases::from_snapshot(snapshot).unwrap_err();
    refused(&mut snapshot(21, 50));
    refused(&mut snapshot(0, 19));
    let wrong: [fn(&mut stored::LogState); 8] = [
        |snapshot| snapshot.leases[1] = snapshot.leases[0].clone(),
        |snapshot| snapshot.leases[0].holder.clear(),
        |snapshot| snapshot.leases[0].grant = 0,
        |snapshot| snapshot.leases[0].recent = vec![1; REMEMBERED_RENEWALS + 1],
        |snapshot| snapshot.lease_grants = 2,
        |snapshot| snapshot.lease_grants = 4,
        |snapshot| drop(snapshot.recent_grants.remove(1)),
        |snapshot| snapshot.lease_grants = u64::MAX,
    ];
    for spoil in wrong {
        let mut snapshot = snapshot(20, 50);
        spoil(&mut snapshot);
        refused(&mut snapshot);
    }
}

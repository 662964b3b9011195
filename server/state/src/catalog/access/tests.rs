//! Changes of the access rules.

use quipu_formats::stored::Blank;
use quipu_formats::stored::change_access::{Change, Create, CreateToken, Permissions, RedeemToken, Rotate};
use quipu_protocol::access::{Action, Permission, Resource};
use quipu_protocol::{ApiError, v1};

use super::grants::{MAX_DELEGATED_BY_ONE, MAX_PERMISSIONS};
use super::*;

const NOW: Timestamp = Timestamp::new(1_000_000);

fn apply(rules: &mut AccessRules, request: u8, change: Change) -> Result<bool, ApiError> {
    apply_as(rules, ("admin", None), request, change)
}

fn apply_as(
    rules: &mut AccessRules,
    actor: (&str, Option<KeyId>),
    request: u8,
    change: Change,
) -> Result<bool, ApiError> {
    let (before, actor) = (rules.clone(), Actor { user: actor.0.parse().expect("a name"), key: actor.1 });
    let outcome = rules.apply(&vec![request; 16].into(), Some(actor), "ann", change, NOW);
    assert!(outcome.is_ok() || *rules == before, "a refused change has an effect");
    assert_eq!(AccessRules::from_stored(rules.to_stored().unwrap_or_default()).as_ref(), Ok(&*rules));
    outcome
}

fn keys(salt: u8, key_bytes: usize) -> Option<v1::ScramKeys> {
    let bytes = |count| Bytes::from(vec![salt; count]);
    Some(v1::ScramKeys {
        salt: bytes(16),
        iterations: 4_096,
        stored_key: bytes(key_bytes),
        server_key: bytes(key_bytes),
    })
}

fn credentials(salt: u8) -> Option<ScramCredentials> {
    Some(ScramCredentials { sha256: keys(salt, 32), sha512: keys(salt, 64), is_generated: true })
}

fn setting_sha512(keys: Option<v1::ScramKeys>) -> Change {
    Change::ChangeCredentials(v1::CredentialsChange { set_sha512: keys, ..v1::CredentialsChange::default() })
}

fn with_ann() -> AccessRules {
    let mut rules = AccessRules::default();
    assert_eq!(
        apply(&mut rules, 0, Change::CreateUser(Create { credentials: credentials(1), quotas: None })),
        Ok(true)
    );
    rules
}

fn ann(rules: &AccessRules) -> &User {
    rules.user(&"ann".parse().expect("a name")).expect("a user")
}

fn reading(logs: usize) -> Permissions {
    let permission = |log| Permission::allow(Action::Read, format!("log-{log}").parse().expect("a pattern"));
    Permissions { permissions: (0..logs).map(|log| v1::Permission::of(&permission(log))).collect() }
}

#[test]
fn late_copy_of_a_grant_does_not_undo_its_revocation() {
    let mut rules = with_ann();
    assert_eq!(apply(&mut rules, 1, Change::Grant(reading(1))), Ok(true));
    assert_eq!(apply(&mut rules, 2, Change::Grant(reading(1))), Ok(false));
    assert_eq!(apply(&mut rules, 3, Change::Revoke(reading(1))), Ok(true));
    assert_eq!(apply(&mut rules, 1, Change::Grant(reading(1))), Ok(true));
    assert_eq!(apply(&mut rules, 2, Change::Grant(reading(1))), Ok(false));
    assert!(ann(&rules).permissions.is_empty());
}

#[test]
fn old_secret_is_valid_for_the_requested_time_or_until_the_next_rotation() {
    let mut rules = with_ann();
    let valid = |rules: &AccessRules, ms| -> Vec<u8> {
        ann(rules)
            .secrets(Timestamp::new(NOW.get() + ms))
            .map(|(secret, _)| secret.sha256.as_ref().expect("both mechanisms").salt[0])
            .collect()
    };
    apply(&mut rules, 1, Change::RotateSecret(Rotate { credentials: credentials(2), keep_old_ms: 10 }))
        .expect("rotates");
    assert_eq!((valid(&rules, 9), valid(&rules, 10)), (vec![2, 1], vec![2]));
    apply(&mut rules, 2, Change::RotateSecret(Rotate { credentials: credentials(3), keep_old_ms: 0 }))
        .expect("rotates");
    assert_eq!(valid(&rules, -5), [3], "also on a node whose clock is behind");
}

#[test]
fn first_credential_creates_a_user_which_outlasts_its_last_one() {
    let mut rules = AccessRules::default();
    let removal = || Change::ChangeCredentials(v1::CredentialsChange { removes_sha512: true, ..Default::default() });
    assert_eq!(apply(&mut rules, 1, removal()), Ok(false));
    apply(&mut rules, 2, setting_sha512(keys(1, 32))).expect_err("the keys are too short");
    assert_eq!(rules.users_after("").count(), 0);

    assert_eq!(apply(&mut rules, 3, setting_sha512(keys(1, 64))), Ok(true));
    assert_eq!(apply(&mut rules, 4, setting_sha512(keys(1, 64))), Ok(false));
    assert_eq!(apply(&mut rules, 5, removal()), Ok(true));
    assert_eq!(ann(&rules).secret, None);
}

#[test]
fn changed_credential_ends_the_secret_from_before_a_rotation() {
    let mut rules = with_ann();
    let rotation = Change::RotateSecret(Rotate { credentials: credentials(2), keep_old_ms: 10 });
    apply(&mut rules, 1, rotation).expect("rotates");
    assert_eq!(apply(&mut rules, 2, setting_sha512(keys(3, 64))), Ok(true));
    let expected = ScramCredentials { sha256: keys(2, 32), sha512: keys(3, 64), is_generated: false };
    assert_eq!(Vec::from_iter(ann(&rules).secrets(NOW)), [(&expected, None)]);
}

#[test]
fn join_token_is_redeemed_for_one_key_before_its_end() {
    let (mut rules, hash) = (AccessRules::default(), Bytes::from(vec![7; 32]));
    let create = CreateToken { hash: hash.clone(), node: 4, hosts: vec!["db-4".to_owned()], valid_ms: 10 };
    assert_eq!(apply(&mut rules, 1, Change::CreateToken(create)), Ok(true));
    let redeem =
        |key: &[u8]| Change::RedeemToken(RedeemToken { hash: hash.clone(), key_id: KeyId::of(key).to_bytes() });
    assert_eq!(apply(&mut rules, 2, redeem(b"first")), Ok(true));
    assert_eq!(apply(&mut rules, 3, redeem(b"first")), Ok(false));
    assert_eq!(apply(&mut rules, 4, redeem(b"second")), Err(JoinToken::refusal()));
    assert_eq!(rules.token(&hash, KeyId::of(b"first"), Timestamp::new(NOW.get() + 10)), None);
}

#[test]
fn join_token_ends_with_the_rights_and_the_credentials_of_its_creator() {
    let everything = || Permissions { permissions: vec![v1::Permission::of(&Permission::everything())] };
    let (hash, key) = (Bytes::from(vec![7; 32]), KeyId::of(b"of ann"));
    let create = || Change::CreateToken(CreateToken { hash: hash.clone(), node: 4, hosts: Vec::new(), valid_ms: 10 });
    let rotate = |keep_old_ms| Change::RotateSecret(Rotate { credentials: credentials(2), keep_old_ms });
    for (login, change, stays) in [
        (None, Change::DeleteUser(Blank {}), false),
        (None, Change::Revoke(everything()), false),
        (None, Change::RevokeToken(join_token_id(&hash)), false),
        (None, rotate(0), false),
        (None, setting_sha512(keys(2, 64)), false),
        (Some(key), Change::RevokeKey(key.to_bytes()), false),
        (None, Change::RevokeKey(key.to_bytes()), true),
        (None, rotate(1), false),
        (Some(key), rotate(0), true),
    ] {
        let mut rules = with_ann();
        apply_as(&mut rules, ("ann", login), 1, create()).expect_err("ann is no administrator");
        assert_eq!(apply(&mut rules, 2, Change::Grant(everything())), Ok(true));
        assert_eq!(apply_as(&mut rules, ("ann", login), 3, create()), Ok(true));
        assert_eq!(apply(&mut rules, 4, change.clone()), Ok(true));
        assert_eq!(rules.tokens(NOW).count(), usize::from(stays), "{change:?}");
    }
}

#[test]
fn administrator_of_some_logs_has_a_share_of_its_own_in_the_permissions_of_a_user() {
    let mut rules = with_ann();
    let grant = |logs| Change::Grant(reading(logs));
    apply_as(&mut rules, ("lead", None), 1, grant(MAX_DELEGATED_BY_ONE + 1)).expect_err("exceeds its share");
    assert_eq!(apply_as(&mut rules, ("lead", None), 2, grant(MAX_DELEGATED_BY_ONE)), Ok(true));
    assert_eq!(apply_as(&mut rules, ("other-lead", None), 3, grant(2 * MAX_DELEGATED_BY_ONE)), Ok(true));
    assert_eq!(apply(&mut rules, 4, grant(2 * MAX_DELEGATED_BY_ONE + MAX_PERMISSIONS)), Ok(true));
    assert_eq!(apply(&mut rules, 5, Change::Revoke(reading(1))), Ok(true));
    assert_eq!(apply_as(&mut rules, ("lead", None), 6, grant(1)), Ok(true));
}

#[test]
fn invalid_changes_are_refused() {
    let mut rules = with_ann();
    for change in [
        Change::CreateUser(Create::default()),
        Change::Grant(reading(MAX_PERMISSIONS + 1)),
        Change::RotateSecret(Rotate { credentials: None, keep_old_ms: 0 }),
        Change::RotateSecret(Rotate { credentials: credentials(2), keep_old_ms: u64::MAX }),
        Change::SetQuotas(Quotas { logs: Some(0), ..Quotas::default() }),
        Change::RevokeKey(Bytes::new()),
        Change::CreateToken(CreateToken::default()),
    ] {
        apply(&mut rules, 1, change).expect_err("is invalid");
    }
    rules
        .apply(&vec![1; 16].into(), None, "admin", Change::CreateUser(Create::default()), NOW)
        .expect_err("is built in");
    assert_eq!(apply(&mut rules, 1, Change::DeleteUser(Blank {})), Ok(true));
    assert_eq!(apply(&mut rules, 2, Change::DeleteUser(Blank {})), Err(ApiError::unknown_user("ann")));
}

#[test]
fn default_quota_holds_until_the_user_sets_its_own_and_an_alteration_keeps_the_others() {
    use quipu_formats::stored::change_access::AlterQuotas;
    use quipu_protocol::access::{Limit, Quota};

    let alter = |of_defaults, quota: Quota, value| {
        let mut values = Quotas::default();
        values.set(quota, value);
        Change::AlterQuotas(AlterQuotas { names: vec![quota.name().to_owned()], values: Some(values), of_defaults })
    };
    let limits = |rules: &AccessRules, user: &str| {
        [Quota::AppendRate, Quota::ReadRate].map(|quota| rules.limit(&user.parse().expect("a name"), quota))
    };
    let mut rules = with_ann();
    assert_eq!(apply(&mut rules, 1, alter(true, Quota::AppendRate, Some(5))), Ok(true));
    assert_eq!(apply(&mut rules, 2, alter(false, Quota::ReadRate, Some(7))), Ok(true));
    assert_eq!(limits(&rules, "ann"), [Limit::Of(5), Limit::Of(7)]);
    assert_eq!(limits(&rules, "admin"), [Limit::Unlimited; 2]);
    assert_eq!(apply(&mut rules, 3, alter(false, Quota::AppendRate, Some(Quotas::UNLIMITED))), Ok(true));
    assert_eq!(limits(&rules, "ann"), [Limit::Unlimited, Limit::Of(7)]);
    apply(&mut rules, 4, alter(true, Quota::AppendRate, Some(0))).expect_err("0 is no quota");

    let mut restored = AccessRules::default();
    restored.add_missing(rules.clone());
    assert_eq!(restored.default_quotas(), rules.default_quotas());
}

fn permissions(lines: &[&str]) -> Permissions {
    Permissions { permissions: lines.iter().map(|line| v1::Permission::of(&line.parse().expect(line))).collect() }
}

fn grant_to_everyone(rules: &mut AccessRules, request: u8, lines: &[&str]) -> Result<bool, ApiError> {
    rules.apply(&vec![request; 16].into(), None, "*", Change::Grant(permissions(lines)), NOW)
}

fn may_read(rules: &AccessRules, log: &str) -> bool {
    let rights = rules.rights(&"ann".parse().expect("a name")).expect("a user");
    rights.allows(Action::Read, Resource::Log(&log.parse().expect("a name")))
}

#[test]
fn user_that_an_acl_has_named_can_be_created_once_and_keeps_its_permissions() {
    let mut rules = AccessRules::default();
    let create = || Change::CreateUser(Create { credentials: credentials(1), quotas: None });
    assert_eq!(apply(&mut rules, 1, Change::Grant(reading(1))), Err(ApiError::unknown_user("ann")));
    apply(&mut rules, 1, Change::GrantToPrincipal(reading(MAX_PERMISSIONS + 1))).expect_err("creates no user");
    assert_eq!(apply(&mut rules, 1, Change::GrantToPrincipal(reading(1))), Ok(true));
    assert_eq!(apply(&mut rules, 2, create()), Ok(true));
    assert!(may_read(&rules, "log-0"));
    assert_eq!(apply(&mut rules, 3, create()), Err(ApiError::user_exists("ann")));
}

#[test]
fn denial_for_an_unknown_user_gives_it_nothing() {
    let mut rules = AccessRules::default();
    assert_eq!(grant_to_everyone(&mut rules, 1, &["read topic:*"]), Ok(true));
    assert_eq!(apply(&mut rules, 2, Change::GrantToPrincipal(permissions(&["deny read topic:payroll"]))), Ok(true));
    assert!(!may_read(&rules, "orders/0"));

    assert_eq!(apply(&mut rules, 3, Change::CreateUser(Create::default())), Ok(true));
    assert!(may_read(&rules, "orders/0") && !may_read(&rules, "payroll/0"));
}

#[test]
fn denial_that_would_not_bind_is_refused() {
    for (first, second) in [("administer *", "deny read payroll"), ("deny read payroll", "administer *")] {
        let mut rules = with_ann();
        assert_eq!(apply(&mut rules, 1, Change::Grant(permissions(&[first]))), Ok(true));
        apply(&mut rules, 2, Change::Grant(permissions(&[second]))).expect_err("administrators obey no denial");
    }
    grant_to_everyone(&mut with_ann(), 1, &["administer *"]).expect_err("would make all users administrators");
}

#[test]
fn restore_keeps_the_denials_of_all_users_and_widens_no_existing_user() {
    let mut backup = with_ann();
    assert_eq!(grant_to_everyone(&mut backup, 1, &["read *", "deny read topic:payroll"]), Ok(true));
    let backup = AccessRules::from_stored(backup.to_stored().expect("rules")).expect("is valid");

    let mut empty = AccessRules::default();
    empty.add_missing(backup.clone());
    assert!(may_read(&empty, "orders") && !may_read(&empty, "payroll/0"));

    let mut in_use = with_ann();
    assert_eq!(apply(&mut in_use, 1, Change::Grant(permissions(&["read pay*"]))), Ok(true));
    in_use.add_missing(backup);
    assert!(!may_read(&in_use, "orders") && !may_read(&in_use, "payroll/0"));
}

#[test]
fn manager_of_acls_changes_only_the_passwords_of_users_that_have_nothing_but_acls() {
    let mut rules = with_ann();
    let to_manager = Change::GrantToPrincipal(permissions(&["alter cluster:*"]));
    let admin = Actor { user: UserName::admin(), key: None };
    assert_eq!(rules.apply(&vec![1; 16].into(), Some(admin), "manager", to_manager, NOW), Ok(true));
    assert_eq!(apply(&mut rules, 2, Change::Grant(permissions(&["all topic:*"]))), Ok(true));
    assert_eq!(apply_as(&mut rules, ("manager", None), 3, setting_sha512(keys(2, 64))), Ok(true));

    assert_eq!(apply(&mut rules, 4, Change::Grant(permissions(&["administer *"]))), Ok(true));
    apply_as(&mut rules, ("manager", None), 5, setting_sha512(keys(3, 64))).expect_err("would make an administrator");
}

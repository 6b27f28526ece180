//! Tests of the decisions, and a comparison with a direct evaluation of generated rules.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;

fn grant(right: Right, machine: &str, keys: (&[u8], &[u8])) -> RoleGrant {
    RoleGrant { right: right.into(), machine: machine.into(), key: keys.0.into(), range_end: keys.1.into() }
}

fn with_grants(grants: Vec<RoleGrant>) -> Rules {
    let settings =
        Settings { enabled: true, revision: 5, secret: vec![7; SECRET_BYTES], ..Settings::default() };
    let mut rules = Rules { settings, ..Rules::default() };
    let user =
        UserRecord { name: "ann".into(), roles: vec!["r".into()], tokens_since: 3, ..Default::default() };
    rules.users.insert("ann".into(), Arc::new(user));
    rules.roles.insert("r".into(), Arc::new(RoleRecord { name: "r".into(), grants }));
    rules
}

fn ann() -> UserIdentity {
    UserIdentity { user: "ann".into(), token_revision: None }
}

#[test]
fn a_right_is_for_its_machines_alone() {
    let rules =
        with_grants(vec![grant(Right::Query, "team-*", (b"", b"")), grant(Right::Command, "kv", (b"", b""))]);
    let user = rules.user(&ann()).unwrap();
    assert!(
        user.has(Right::Query, "team-a") && user.has(Right::Query, "team-") && user.has(Right::Command, "kv")
    );
    assert!(
        !user.has(Right::Query, "team") && !user.has(Right::Query, "kv") && !user.has(Right::Command, "kv2")
    );
    assert!(!user.has(Right::Administer, "kv") && !user.has(Right::Upload, "kv") && !user.is_administrator());
    assert!(user.knows("kv") && !user.knows("other"));
}

#[test]
fn root_may_do_everything_and_needs_no_record() {
    let mut rules = with_grants(Vec::new());
    let root = UserRecord { name: "root".into(), roles: vec![ROOT.into()], ..Default::default() };
    rules.users.insert("root".into(), Arc::new(root));
    let user = rules.user(&UserIdentity { user: "root".into(), token_revision: None }).unwrap();
    for right in Right::ALL {
        assert!(user.has(right, "any"), "{right:?}");
    }
    assert!(user.reaches(Right::Write, "any", Keys::ALL));
}

#[test]
fn ranges_that_touch_count_as_one() {
    let keys = |start: &'static [u8], end: &'static [u8]| Keys::named(start, end);
    let within = |wanted: Keys<'_>, granted: &[Keys<'_>]| wanted.are_within(granted.iter().copied());
    assert!(within(keys(b"a", b"d"), &[keys(b"b", b"d"), keys(b"a", b"b")]));
    assert!(within(keys(b"a", b"a\0\0"), &[keys(b"a\0", b""), keys(b"a", b"")]));
    assert!(!within(keys(b"a", b"d"), &[keys(b"a", b"b"), keys(b"b\0", b"d")]));
    assert!(!within(keys(b"a", b"\0"), &[keys(b"a", b"z")]));
    assert!(within(keys(b"a", b"\0"), &[keys(b"a", b"c"), keys(b"b", b"\0")]));
    assert!(within(Keys::from(b"", None), &[keys(b"\0", b"\0")]));
    assert!(!within(keys(b"b", b"a"), &[keys(b"a", b"")]), "an empty range reveals nothing about its key");
}

#[test]
fn a_grant_that_means_nothing_is_refused() {
    for (wrong, said) in [
        (grant(Right::Administer, "kv", (b"", b"")), "whole cluster"),
        (grant(Right::Query, "", (b"", b"")), "needs the name of a machine"),
        (grant(Right::Query, "a*b", (b"", b"")), "only the end"),
        (grant(Right::Query, "a**", (b"", b"")), "only the end"),
        (grant(Right::Query, "kv", (b"a", b"")), "not for keys"),
        (grant(Right::Read, "kv", (b"", b"")), "needs a key"),
        (grant(Right::Read, "kv", (b"", b"a")), "begins with a key"),
        (grant(Right::Read, "kv", (b"b", b"a")), "is empty"),
        (grant(Right::Read, "kv", (b"b", b"b")), "is empty"),
        (RoleGrant { right: 99, ..RoleGrant::default() }, "no right 99"),
    ] {
        let why = wrong.check().unwrap_err();
        assert!(why.contains(said), "{said:?} is not in {why:?}");
    }
    for right in Right::ALL {
        let machine = if right.is_of_cluster() { "" } else { "*" };
        let keys: (&[u8], &[u8]) = if right.is_of_keys() { (b"\0", b"\0") } else { (b"", b"") };
        assert_eq!(grant(right, machine, keys).check(), Ok(()));
    }
}

#[test]
fn a_token_proves_its_user_until_it_expires_or_is_revoked() {
    let mut rules = with_grants(Vec::new());
    let token = rules.issue_token("ann", 1_000, 1).unwrap();
    let identity = rules.check_token(&token, 999, 1).unwrap();
    assert_eq!(rules.user(&identity).unwrap().record().name, "ann");
    assert!(rules.check_token(&token, 1_000, 1).unwrap_err().contains("expired"));
    assert!(rules.check_token(&token, 999, 2).unwrap_err().contains("of the cluster"));
    let user = UserRecord { tokens_since: 6, ..UserRecord::clone(&rules.users["ann"]) };
    rules.users.insert("ann".into(), Arc::new(user));
    assert!(rules.user(&identity).err().unwrap().contains("revoked"));
    assert!(rules.user(&ann()).is_ok(), "certificates are still valid");
    rules.users.clear();
    assert!(rules.user(&ann()).err().unwrap().contains("no user"));
}

#[test]
fn a_changed_token_is_refused() {
    let rules = with_grants(Vec::new());
    let token = rules.issue_token("ann", 1_000, 1).unwrap();
    for position in 0..token.len() {
        let mut changed = token.clone().into_bytes();
        changed[position] = if changed[position] == b'0' { b'1' } else { b'0' };
        let changed = String::from_utf8(changed).unwrap();
        assert!(rules.check_token(&changed, 0, 1).is_err(), "{changed}");
        assert!(rules.check_token(&token[..position], 0, 1).is_err());
    }
    let other = Rules { settings: Settings { secret: vec![8; SECRET_BYTES], ..Default::default() }, ..rules };
    assert!(other.check_token(&token, 0, 1).is_err());
    assert!(Rules::default().check_token(&token, 0, 1).is_err());
}

#[test]
fn only_the_right_password_matches_its_hash() {
    let hash = hash_password("correct horse").unwrap();
    assert!(is_password("correct horse", &hash) && !hash.contains("correct"));
    assert!(!is_password("correct horsf", &hash) && !is_password("", &hash) && !is_password("x", ""));
    assert!(check_password("ann", "1234567").unwrap_err().contains("at least 8"));
    assert!(check_password("annabelle", "AnnaBelle").unwrap_err().contains("name"));
    assert!(check_password("ann", "12345678").is_ok());
    assert!(hash_password(&"x".repeat(PASSWORD_BYTES_MAX + 1)).unwrap_err().contains("1024"));
}

#[test]
fn secrets_are_not_printed() {
    let mut rules = with_grants(Vec::new());
    let user = UserRecord { password: "$argon2".into(), ..UserRecord::clone(&rules.users["ann"]) };
    rules.users.insert("ann".into(), Arc::new(user));
    let printed = format!("{rules:?}");
    assert!(printed.contains("ann") && !printed.contains("argon2") && !printed.contains("7, 7"), "{printed}");
}

/// Keys of up to three letters of a small alphabet.
fn key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(0), Just(b'a'), Just(b'b'), Just(0xff)], 1..4)
}

fn some_keys() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let end = prop_oneof![Just(Vec::new()), Just(vec![0]), key()];
    (key(), end)
}

fn all_keys() -> Vec<Vec<u8>> {
    let letters = [0, b'a', b'b', 0xff];
    let longer = |keys: &[Vec<u8>]| -> Vec<Vec<u8>> {
        keys.iter().flat_map(|key| letters.map(|letter| [key.as_slice(), &[letter]].concat())).collect()
    };
    let one = longer(&[Vec::new()]);
    let two = longer(&one);
    let three = longer(&two);
    // One more letter than in the ranges: such keys are between any two ends.
    let four = longer(&three);
    [one, two, three, four].concat()
}

/// Whether etcd's request for `key` and `range_end` is about `wanted`.
fn names((key, range_end): &(Vec<u8>, Vec<u8>), wanted: &[u8]) -> bool {
    match range_end.as_slice() {
        [] => key == wanted,
        [0] => key.as_slice() <= wanted,
        end => key.as_slice() <= wanted && wanted < end,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_range_is_allowed_if_each_of_its_keys_is(
        granted in proptest::collection::vec(some_keys(), 0..6),
        wanted in some_keys(),
    ) {
        let grants = granted.iter().map(|(key, end)| grant(Right::Read, "kv", (key, end))).collect();
        let rules = with_grants(grants);
        let user = rules.user(&ann()).unwrap();
        let range = Keys::named(&wanted.0, &wanted.1);
        let mut asked = all_keys();
        asked.retain(|key| names(&wanted, key));
        if asked.is_empty() {
            asked.push(wanted.0.clone());
        }
        let expected = asked.iter().all(|key| granted.iter().any(|granted| names(granted, key)));
        prop_assert_eq!(user.reaches(Right::Read, "kv", range), expected);
        prop_assert!(!user.reaches(Right::Write, "kv", range) && !user.reaches(Right::Read, "other", range));
    }
}

//! Tests of the changes to issuers, and of the right `call`.

use super::*;
use crate::access::{AnonymousAccess, Issuer, PublicKey};
use crate::id::ClusterVersion;

const DONE: Outcome = Outcome::Ok(Bytes::new());

fn key_set(id: &str) -> Vec<PublicKey> {
    vec![PublicKey { id: id.into(), ..PublicKey::default() }]
}

fn issuer(name: &str, role: &str) -> Issuer {
    let (audiences, roles) = (vec![name.into()], vec![role.into()]);
    Issuer {
        name: name.into(),
        url: "https://login.test".into(),
        audiences,
        roles,
        keys: key_set("1"),
        ..Issuer::default()
    }
}

fn anonymous(role: &str) -> IssuerChange {
    IssuerChange::SetAnonymous(AnonymousAccess { role: role.into(), limits: None })
}

impl Bench {
    fn with_role(version: u64) -> Bench {
        let mut bench = Bench::new();
        bench.change(Change::RaiseVersion(version));
        bench.access(RulesChange::AddRole("customer".into()));
        bench
    }

    fn issuers(&mut self, change: IssuerChange) -> Outcome {
        self.operation(Operation::command(change.command()))
    }

    fn grant(&mut self, grant: RoleGrant) -> Outcome {
        let change = GrantChange { role: "customer".into(), remove: Vec::new(), add: vec![grant] };
        self.access(RulesChange::ChangeGrants(change))
    }
}

#[test]
fn version_8_refuses_issuers_and_calls_in_the_words_of_its_release() {
    let mut bench = Bench::with_role(8);
    for (outcome, message) in [
        (bench.grant(RoleGrant::call("m", "f")), "there is no right 11: a node may run an earlier release"),
        (bench.issuers(IssuerChange::Add(issuer("shop", "customer"))), "not a command of the catalog"),
    ] {
        assert!(matches!(&outcome, Outcome::Refused(refusal) if refusal.message == message), "{outcome:?}");
    }
}

#[test]
fn names_and_audiences_do_not_clash() {
    let mut bench = Bench::with_role(ClusterVersion::END_USERS.0);
    bench.add_user("team:ann", &[]);
    assert_refused(bench.issuers(IssuerChange::Add(issuer("team", "customer"))), RefusalCode::NameTaken);
    assert_eq!(bench.issuers(IssuerChange::Add(issuer("shop", "customer"))), DONE);
    assert_refused(bench.add_user("shop:ann", &[]), RefusalCode::BadName);
    let twin = Issuer { name: "twin".into(), ..issuer("shop", "customer") };
    assert_refused(bench.issuers(IssuerChange::Set(twin)), RefusalCode::NameTaken);
    assert_eq!(bench.issuers(IssuerChange::Set(issuer("twin", "customer"))), DONE);
}

#[test]
fn strangers_get_no_wider_rights_in_either_order() {
    let on_machine =
        |right: Right| RoleGrant { right: right.into(), machine: "m".into(), ..Default::default() };
    for (change, right) in [
        (IssuerChange::Set(issuer("shop", "customer")), Right::Manage),
        (anonymous("customer"), Right::Watch),
    ] {
        let mut bench = Bench::with_role(ClusterVersion::END_USERS.0);
        assert_refused(bench.issuers(IssuerChange::Set(issuer("shop", ROOT))), RefusalCode::Malformed);
        assert_eq!(bench.issuers(change.clone()), DONE);
        assert_eq!(bench.grant(RoleGrant::call("m", "f")), DONE);
        assert_refused(bench.grant(on_machine(right)), RefusalCode::Malformed);

        bench.access(RulesChange::RemoveRole("customer".into()));
        assert!(bench.copy.anonymous.role.is_empty());
        assert!(bench.copy.issuers.values().all(|issuer| issuer.roles.is_empty()));
        bench.access(RulesChange::AddRole("customer".into()));
        assert_eq!(bench.grant(on_machine(right)), DONE);
        assert_refused(bench.issuers(change), RefusalCode::Malformed);
    }
}

#[test]
fn neither_a_late_fetch_nor_new_settings_bring_a_key_back() {
    let (mut bench, former) = (Bench::with_role(ClusterVersion::END_USERS.0), issuer("shop", "customer"));
    bench.issuers(IssuerChange::Add(former.clone()));
    for id in ["3", "2"] {
        bench.issuers(IssuerChange::SetKeys(KeyChange { former: former.clone(), keys: key_set(id) }));
    }
    assert_eq!(bench.issuers(IssuerChange::Set(former.settings())), DONE);
    assert_eq!(bench.copy.issuers["shop"].keys, key_set("3"));
}

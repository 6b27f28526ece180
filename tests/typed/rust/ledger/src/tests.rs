//! Tests the ledger without a cluster.

use super::*;

#[test]
fn former_rows_are_converted() {
    let mut ledger = ledger::TestHost::new();
    ledger.set_former_row(&ACCOUNTS_V1, 1, "ann", &5);
    let mut ledger = ledger::TestHost::upgrade_from(&ledger, 0).unwrap();
    assert_eq!(ledger.account("ann"), Some(Account { cents: 500 }));
    let accounts = &ledger.finish_migrations()[0];
    assert_eq!((accounts.converted, accounts.failed), (1, 1));
}

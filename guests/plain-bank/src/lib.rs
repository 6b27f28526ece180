//! The commands of `guests/bank` in plain bytes, with the same reads, writes and events. `benches/guests.rs`
//! compares the two.
//!
//! A command is the amount, one byte for the length of the source, the source and the target. Without a
//! source it is a deposit. A query is an account. Numbers are 8 bytes, big-endian.

use statehouse_guest::{Answer, Change, Refusal, Store, Stored, View};

struct Bank;

impl Stored for Bank {
    fn command(change: &Change, store: &mut Store, command: &[u8]) -> Answer {
        let (amount, source, target) = parse(command).ok_or_else(|| Refusal::new(2, "malformed command"))?;
        if amount <= 0 {
            return Err(Refusal::new(1, "bad amount"));
        }
        let mut left = None;
        if !source.is_empty() {
            let balance = balance(store, source).ok_or_else(|| Refusal::new(1, "unknown account"))?;
            if balance < amount {
                return Err(Refusal::new(1, "too little"));
            }
            set_balance(change, store, source, balance - amount);
            left = (source != target).then_some(balance - amount);
        }
        let balance = balance(store, target).unwrap_or(0).checked_add(amount);
        let balance = balance.ok_or_else(|| Refusal::new(1, "bad amount"))?;
        set_balance(change, store, target, balance);
        Ok(left.unwrap_or(balance).to_be_bytes().to_vec())
    }

    fn query(_: &View, store: &Store, account: &[u8]) -> Answer {
        Ok(store.get(account).unwrap_or_default())
    }
}

fn parse(command: &[u8]) -> Option<(i64, &[u8], &[u8])> {
    let (amount, rest) = command.split_first_chunk()?;
    let (len, accounts) = rest.split_first()?;
    let (source, target) = accounts.split_at_checked(usize::from(*len))?;
    (!target.is_empty()).then_some((i64::from_be_bytes(*amount), source, target))
}

fn balance(store: &Store, account: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*store.get(account)?.first_chunk()?))
}

fn set_balance(change: &Change, store: &mut Store, account: &[u8], balance: i64) {
    store.set(account, &balance.to_be_bytes());
    change.put(account, &balance.to_be_bytes());
}

statehouse_guest::stored!(Bank);

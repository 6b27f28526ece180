// Declares the machine's types, table and functions. Bank.java has its rules.

import { command, query, t, table } from "./statehouse/guest.js";
import * as Bank from "./target/javascript/classes.js";

const Account = t.record("account", { balance: t.s64 });
const Failure = t.variant("failure", { tooLittle: t.s64, badAmount: t.s64 });
export const accounts = table("accounts", t.string, Account);

export const deposit = command(
  { args: { account: t.string, amount: t.s64 }, returns: t.s64, throws: Failure },
  ({ account, amount }) => Bank.deposit(accounts, Failure, account, amount),
);

export const transfer = command(
  { args: { source: t.string, target: t.string, amount: t.s64 }, returns: t.s64, throws: Failure },
  ({ source, target, amount }) => Bank.transfer(accounts, Failure, source, target, amount),
);

export const total = query({ args: { names: t.list(t.string) }, returns: t.s64 }, ({ names }) =>
  Bank.total(accounts, names),
);

export const find = query({ args: { name: t.string }, returns: t.option(Account) }, ({ name }) =>
  accounts.get(name),
);

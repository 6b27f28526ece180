// Has a table of version 2. Its upgrade first writes rows of version 1, which saves building the former module.
import { onUpgrade, query, t, table } from "./statehouse/guest.js";

const Account = t.record("account-row", { cents: t.u32 });
const former = table("accounts", t.string, t.s32);

export const accounts = former.withVersion(2, Account, (euros) => {
  if (euros < 0) throw new Error("the balance is negative");
  return { cents: euros * 100 };
});

export const fill = onUpgrade({ args: { rows: t.s32 } }, ({ rows }) => {
  for (let euros = 0; euros < rows; euros++) former.set(`${euros}`, euros);
  former.set("eve", -1);
});

export const account = query({ args: { name: t.string }, returns: t.option(Account) }, ({ name }) =>
  accounts.get(name),
);

// The rules that `statehouse simulate` checks. Each query lists its violations.

import { query, t } from "./statehouse/guest.js";
import { bids, lots, sales } from "./tables.js";

const returns = t.list(t.string);
/** The longest pause of the schedule. */
const RECONCILE_MS = 7 * 3600 * 1000;

/** Holds at every moment, so `deploy` also checks it on the real data. */
export const auditBids = query({ returns }, (_, { time }) => {
  const [violations, runnersUp] = [[] as string[], new Map<number, number>()];
  for (const [[user, id], { maximum, placed }] of bids.entries()) {
    const lot = lots.get(id);
    if (!lot?.leader || user === lot.seller.user || maximum < lot.opening || placed >= lot.ends)
      violations.push(`lot ${id} should have refused the bid of ${user}`);
    if (user !== lot?.leader?.user) runnersUp.set(id, Math.max(maximum, runnersUp.get(id) ?? 0));
  }
  for (const [id, { opening, price, leader, isOpen, ends }] of lots.entries()) {
    const [best, second] = [leader ? (bids.get([leader.user, id])?.maximum ?? -1) : price, runnersUp.get(id)];
    const fair = second === undefined ? [opening] : [second, second + 1];
    if (price > best || !fair.includes(price))
      violations.push(`lot ${id} costs ${price}, with maxima of ${best} and ${second ?? "none"}`);
    if (!isOpen && time < ends.getTime()) violations.push(`lot ${id} has closed early`);
  }
  return violations;
});

const Intent = t.record("intent", { lot: t.u32, customer: t.string, cents: t.f64, status: t.string });
/** For each state of a payment: the statuses that its intent may have at the service. */
const STATUSES = {
  none: ["none"],
  due: ["none", "processing"],
  unknown: ["none"],
  paid: ["succeeded"],
  declined: ["requires_payment_method"],
};

/** Holds whenever nothing is under way. Compares the sales with the books of the payment service. */
export const auditSales = query({ args: { intents: t.list(Intent) }, returns }, ({ intents }, { time }) =>
  Array.from(lots.entries()).flatMap(([id, { price, leader, isOpen, ends }]) => {
    const [sale, own] = [sales.get(id), intents.filter(({ lot }) => lot === id)];
    if (isOpen && time >= ends.getTime()) return `lot ${id} is open after its end`;
    if (sale?.buyer !== (isOpen ? undefined : leader?.user)) return `lot ${id} is sold to ${sale?.buyer}`;
    if (
      own.length > 1 ||
      own.some(({ customer, cents }) => customer !== sale?.buyer || cents !== price * 100)
    )
      return `lot ${id} costs ${price}, but has the charges ${JSON.stringify(own)}`;
    if (sale?.payment === "due" && time - sale.asked.getTime() > RECONCILE_MS)
      return `the payment of lot ${id} is forgotten`;
    const [payment, status] = [sale?.payment ?? "none", own[0]?.status ?? "none"] as const;
    return STATUSES[payment].includes(status) ? [] : `lot ${id} is ${payment}, but its intent: ${status}`;
  }),
);

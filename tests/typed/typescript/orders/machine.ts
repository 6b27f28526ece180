// The README's orders and their stock in one module, so that the test needs only one component.

import { type Context, OutboxError, command, query, remote, t, table, task } from "./statehouse/guest.js";

const Shortage = t.variant("shortage", { onlyLeft: t.u32 });
const Order = t.record("order", { timer: t.u64, steps: t.list(t.string) });
const orders = table("orders", t.u32, Order);
const counts = table("counts", t.string, t.u32);
const takeStock = remote("take", { args: { count: t.u32 }, returns: t.string, throws: Shortage });

export const take = command(
  { args: { count: t.u32 }, returns: t.string, throws: Shortage },
  ({ count }, { sender }) => {
    const left = counts.get("left") ?? 5;
    if (left < count) throw Shortage.refusal("onlyLeft", left);
    counts.set("left", left - count);
    return `${count} for ${sender}`;
  },
);

export const place = command(
  { args: { id: t.u32, stock: t.string, count: t.u32, limitMs: t.u64 }, throws: t.string },
  ({ id, stock, count, limitMs }, context) => {
    try {
      orders.set(id, { timer: context.after(limitMs, expire.with({ id })), steps: [] });
      context.send(stock, takeStock.with({ count }), reserved.with({ id }));
    } catch (error) {
      throw error instanceof OutboxError ? t.string.refusal(error.reason) : error;
    }
  },
);

export const reserved = task({ args: { id: t.u32 } }, ({ id }, context) => {
  const { outcome } = context;
  if (outcome?.status !== "answered") {
    return close(id, `${outcome?.status} ${outcome?.error(Shortage)?.value ?? outcome?.code}`, context);
  }
  note(id, `reserved ${outcome.answer(takeStock)}`);
  context.post("no-such-service", { order: id }, paid.with({ id }));
});

export const paid = task({ args: { id: t.u32 } }, ({ id }, { outcome }) =>
  note(id, `payment ${outcome?.status}`),
);

export const expire = task({ args: { id: t.u32 } }, ({ id }, { timer }) =>
  note(id, timer === orders.get(id)?.timer ? "expired" : `expired by timer ${timer}`),
);

export const steps = query(
  { args: { id: t.u32 }, returns: t.list(t.string) },
  ({ id }) => orders.get(id)?.steps ?? [],
);

function close(id: number, step: string, { cancel }: Context) {
  note(id, `${step}, cancelled: ${cancel(orders.get(id)?.timer ?? 0n)}`);
}

function note(id: number, step: string) {
  const order = orders.get(id);
  if (order) orders.set(id, { ...order, steps: [...order.steps, step] });
}

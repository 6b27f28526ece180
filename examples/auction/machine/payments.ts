// Charges the winners at a service with Stripe's conventions. The result comes as a response, as an event, or as
// both in either order. If neither comes, a schedule asks again.

import { type Context, type Infer, command, t, task } from "./statehouse/guest.js";
import { type Payment, type Sale, sales } from "./tables.js";

/** The service remembers an idempotency key for 24 hours. After that, a repetition would charge again. */
const REPEAT_MS_MAX = 23 * 3600 * 1000;
const INTENTS = ["v1", "payment_intents"];
const RESULTS: Record<string, Infer<typeof Payment>> = {
  succeeded: "paid",
  requires_payment_method: "declined",
};

export function sell(id: number, buyer: string, euros: number, context: Context) {
  const now = new Date(context.time);
  ask(id, { buyer, euros, sold: now, payment: "due", asked: now }, context);
}

/** Charges the buyer, or looks up a payment that the service is known to have. */
function ask(id: number, sale: Infer<typeof Sale>, { request, time }: Context) {
  const reply = answered.with({ id });
  sales.set(id, { ...sale, asked: new Date(time) });
  if (sale.intent) {
    request("payments", { path: [...INTENTS, sale.intent] }, reply);
  } else if (time - sale.sold.getTime() < REPEAT_MS_MAX) {
    const headers = { "idempotency-key": `lot-${id}-${sale.sold.getTime()}` };
    const form = {
      amount: sale.euros * 100,
      currency: "eur",
      customer: sale.buyer,
      confirm: true,
      "metadata[lot]": id,
    };
    request("payments", { method: "POST", path: INTENTS, headers, form, deadlineMs: 30_000 }, reply);
  } else {
    sales.set(id, { ...sale, payment: "unknown" });
  }
}

/** Any other outcome leaves the payment due: this request or an earlier one may have charged the buyer. */
export const answered = task({ args: { id: t.u32 } }, ({ id }, { outcome, time }) => {
  if (outcome?.status === "answered") record(id, JSON.parse(outcome.text), time);
  if (outcome?.status === "refused" && outcome.code === 402)
    record(id, JSON.parse(outcome.text).error.payment_intent, time);
});

/** The hook calls this once for each event whose signature is valid. */
export const paymentEvent = command({ args: { body: t.string } }, ({ body }, { time }) => {
  const { type, data } = JSON.parse(body);
  if (type.startsWith("payment_intent.") && data.object.metadata.lot)
    record(Number(data.object.metadata.lot), data.object, time);
});

/** The schedule calls this. The payments take turns. */
export const reconcile = command({}, (_, context) => {
  const due = sales.by("payment", "asked").entries({ prefix: ["due"], limit: 200 });
  for (const [id, sale] of Array.from(due)) ask(id, sale, context);
});

function record(id: number, intent: { id: string; status: string }, time: number) {
  const sale = sales.get(id);
  // Older news can arrive after the result.
  if (!sale || sale.payment === "paid" || sale.payment === "declined") return;
  const payment = RESULTS[intent.status] ?? "due";
  sales.set(id, { ...sale, intent: intent.id, payment, asked: new Date(time) });
}

// The payment service, for `statehouse simulate`. It is never deployed.

import { command, query, t, table } from "./statehouse/guest.js";

const KEY_MS = 24 * 3600 * 1000;
const EVENTS = {
  processing: "processing",
  succeeded: "succeeded",
  requires_payment_method: "payment_failed",
};

const Fields = t.map(t.string, t.string);
const Response = t.record("response", { status: t.u16, body: t.string });
const Intent = t.record("intent", { lot: t.u32, customer: t.string, cents: t.f64, status: t.string });
export const books = table("books", t.u32, Intent);
/** The time and the first response for each idempotency key. */
export const keys = table("keys", t.string, t.tuple(t.f64, Response));

/** Gets every attempt of a request. */
export const respond = command(
  { args: { method: t.string, path: t.string, headers: Fields, form: Fields }, returns: Response },
  ({ method, path, headers, form }, context) => {
    if (method === "GET") {
      const id = Number(/pi_(\d+)$/.exec(path)?.[1] ?? 0);
      return books.has(id) ? json(200, shown(id)) : json(404, { error: { code: "resource_missing" } });
    }
    const key = headers.get("idempotency-key");
    const [time, first] = keys.get(key) ?? [];
    if (first && context.time < time + KEY_MS) return first;
    const [lot, cents] = [Number(form.get("metadata[lot]")), Number(form.get("amount"))];
    const status = Object.keys(EVENTS)[cents % 3];
    const intent = save(books.nextId(), { lot, customer: form.get("customer"), cents, status }, context);
    const isDeclined = status === "requires_payment_method";
    const response = isDeclined ? json(402, { error: { payment_intent: intent } }) : json(200, intent);
    keys.set(key, [context.time, response]);
    return response;
  },
);

/** The bank decides the oldest open payment. The simulation calls this at any time. */
export const decide = command({ args: { pays: t.bool } }, ({ pays }, context) => {
  const [id, intent] = Array.from(books.entries()).find(([, { status }]) => status === "processing") ?? [];
  if (intent) save(id, { ...intent, status: pays ? "succeeded" : "requires_payment_method" }, context);
});

export const intents = query({ returns: t.list(Intent) }, () => Array.from(books.values()));

function save(id, intent, { post }) {
  books.set(id, intent);
  const [event, object] = [EVENTS[intent.status], shown(id)];
  post("payment-events", { id: `evt_${id}_${event}`, type: `payment_intent.${event}`, data: { object } });
  return object;
}

function shown(id) {
  const { lot, customer, cents, status } = books.get(id);
  return { id: `pi_${id}`, amount: cents, customer, status, metadata: { lot: `${lot}` } };
}

function json(status, body) {
  return { status, body: JSON.stringify(body) };
}

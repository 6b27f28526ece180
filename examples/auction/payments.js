// A stand-in for a payment service with Stripe's conventions. It declines more than 10,000 euros. Other payments
// succeed a moment after its response, which it reports with an event that Stripe's library signs.

import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import Stripe from "stripe";

const {
  PAYMENTS_AUTHORIZATION = "Bearer sk_development",
  PAYMENTS_HOOK_SECRET = "whsec_only_for_development",
  PUBLIC_URLS = "http://127.0.0.1:7072",
} = process.env;
const intents = new Map();
/** The first response for each idempotency key. */
const responses = new Map();

createServer(async (request, response) => {
  const [status, body] = respond(request, new URLSearchParams(await text(request).catch(() => "")));
  response.writeHead(status, { "Content-Type": "application/json" }).end(JSON.stringify(body));
}).listen(5174, "127.0.0.1");

function respond({ method, url, headers }, form) {
  if (headers.authorization !== PAYMENTS_AUTHORIZATION)
    return [401, { error: { message: "Invalid API key" } }];
  if (method === "POST" && url === "/v1/payment_intents") {
    if (!form.has("amount")) return [400, { error: { code: "parameter_missing" } }];
    const key = headers["idempotency-key"] ?? randomUUID();
    if (!responses.has(key)) responses.set(key, charge(form));
    return responses.get(key);
  }
  const intent = intents.get(url.replace("/v1/payment_intents/", ""));
  return intent ? [200, intent] : [404, { error: { code: "resource_missing" } }];
}

function charge(form) {
  const [amount, customer, lot] = [
    Number(form.get("amount")),
    form.get("customer"),
    form.get("metadata[lot]"),
  ];
  const intent = { id: `pi_${randomUUID()}`, amount, customer, metadata: { lot }, status: "processing" };
  if (amount > 1_000_000) {
    intent.status = "requires_payment_method";
    announce("payment_intent.payment_failed", intent);
    return [402, { error: { code: "card_declined", payment_intent: intent } }];
  }
  console.log(`charged ${customer} ${amount} cents for lot ${lot}`);
  announce("payment_intent.succeeded", { ...intent, status: "succeeded" });
  return [200, intent];
}

/** Stores a payment's result, and sends its event until a node has accepted it. */
async function announce(type, object) {
  intents.set(object.id, object);
  const payload = JSON.stringify({ id: `evt_${randomUUID()}`, type, data: { object } });
  for (;;) {
    for (const url of PUBLIC_URLS.split(",")) {
      await sleep(1000);
      const signature = Stripe.webhooks.generateTestHeaderString({ payload, secret: PAYMENTS_HOOK_SECRET });
      const request = { method: "POST", headers: { "Stripe-Signature": signature }, body: payload };
      const response = await fetch(`${url}/v1/hooks/payment-events`, request).catch(() => undefined);
      if (response?.ok) return;
      console.log(`${url} did not accept an event: ${response?.status ?? "no response"}`);
    }
  }
}

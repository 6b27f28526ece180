// A stand-in for a payment service. It checks each webhook's signature, and declines more than 10,000 euros.

import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";

const webhook = new Webhook(
  process.env.PAYMENTS_SECRET ?? "whsec_b25seSBmb3IgZGV2ZWxvcG1lbnQsIG5vIHNlY3JldA==",
);
/** A webhook can arrive twice, with the same id. */
const charged = new Set();

createServer(async (request, response) => {
  try {
    const payment = webhook.verify(await text(request), request.headers);
    const id = request.headers["webhook-id"];
    if (payment.euros > 10_000) return response.writeHead(402).end();
    if (!charged.has(id)) console.log("charged", JSON.stringify(payment));
    charged.add(id);
    response.end();
  } catch (error) {
    response.writeHead(400).end(error.message);
  }
}).listen(5174, "127.0.0.1");

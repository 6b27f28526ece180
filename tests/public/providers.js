// Makes the requests of webhook providers, with their own libraries where they have one. None uses the network.
//
// | provider | signs                                          | verifies                  |
// | -------- | ---------------------------------------------- | ------------------------- |
// | Shopify  | the test helpers of @shopify/shopify-api       | @shopify/shopify-api      |
// | Slack    | this file                                      | @slack/bolt               |
// | Twilio   | twilio                                         | twilio                    |
// | Paddle   | this file                                      | @paddle/paddle-node-sdk   |
// | Discord  | this file                                      | discord-interactions      |
// | GitHub   | @octokit/webhooks-methods                      | @octokit/webhooks-methods |
// | GitLab   | standardwebhooks; this file sets a plain token | standardwebhooks; nothing |
// | Supabase | standardwebhooks                               | standardwebhooks          |
//
// GitLab and Supabase have no library of their own for this. Both follow Standard Webhooks, so its reference
// library stands in. No library confirms the headers with the ids of Twilio, GitHub and GitLab's plain token.

import * as crypto from "node:crypto";
import { createRequire } from "node:module";
import * as querystring from "node:querystring";
import { mock } from "node:test";

const { PACKAGES } = process.env;
const require = createRequire(`${PACKAGES}/`);

require("@shopify/shopify-api/adapters/web-api");
const { ApiVersion, LogSeverity, shopifyApi } = require("@shopify/shopify-api");
const { getHmac } = require("@shopify/shopify-api/test-helpers");
const { isValidSlackRequest } = require("@slack/bolt");
const { Paddle } = require("@paddle/paddle-node-sdk");
const { verifyKey } = require("discord-interactions");
const { Webhook } = require("standardwebhooks");
const twilio = require("twilio");
const octokit = await import(`${PACKAGES}/@octokit/webhooks-methods/dist-node/index.js`);

const JSON_TYPE = "application/json";
const FORM_TYPE = "application/x-www-form-urlencoded";
const TEXT = "Zoë 😀 & 1+1=2";

const random = (encoding) => crypto.randomBytes(32).toString(encoding);
const hmac = (key, text) => crypto.createHmac("sha256", key).update(text).digest("hex");
/** The spaces would be lost if a receiver parsed the body before it checked the signature. */
const json = (value) => JSON.stringify({ ...value, text: TEXT }, null, 2);
const succeeds = (promise) => promise.then(() => true).catch(() => false);

/** Returns a maker of keys that both sides know. */
function shared(makeSecret) {
  return () => {
    const secret = makeSecret();
    return { secret, signing: secret };
  };
}

/**
 * @typedef {object} Sender One of the ways in which a provider sends events.
 * @property {string} scheme The name of the preset.
 * @property {() => {secret: string, signing: unknown}} makeKey The hook gets `secret`.
 * @property {(id: string) => string} body It ignores the id if the provider sends that in a header.
 * @property {Function} sign Returns the headers for an event, and its URL if that differs from the hook's.
 * @property {Function} [verify] Asks the provider's library about a request.
 * @property {boolean} [signsTime]
 * @property {[number, string, string]} [response] The status, type and body that the provider expects.
 */

function shopify(prefix) {
  return {
    scheme: "shopify",
    makeKey: shared(() => random("hex")),
    body: () => json({ id: 820982911946154 }),
    sign: ({ key, id, body, topic = "orders/create" }) => ({
      headers: {
        [`${prefix}-Hmac-Sha256`]: getHmac(body, key),
        [`${prefix}-Topic`]: topic,
        [`${prefix}-Shop-Domain`]: "shop.invalid",
        [`${prefix}-Api-Version`]: ApiVersion.January26,
        [`${prefix}-Webhook-Id`]: crypto.randomUUID(),
        [`${prefix}-Event-Id`]: id,
      },
    }),
    async verify(secret, { url, headers, body }) {
      const { webhooks } = shopifyApi({
        apiKey: "key",
        apiSecretKey: secret,
        apiVersion: ApiVersion.January26,
        hostName: "app.invalid",
        isEmbeddedApp: false,
        logger: { level: LogSeverity.Error },
      });
      const rawRequest = new Request(url, { method: "POST", headers, body });
      return (await webhooks.validate({ rawBody: body, rawRequest })).valid;
    },
  };
}

const slack = {
  scheme: "slack",
  makeKey: shared(() => random("hex")),
  body: (id) => json({ type: "event_callback", event_id: id, event: { type: "app_mention" } }),
  sign: ({ key, body, seconds }) => ({
    headers: {
      "Content-Type": body.startsWith("{") ? JSON_TYPE : FORM_TYPE,
      "X-Slack-Request-Timestamp": seconds,
      "X-Slack-Signature": `v0=${hmac(key, `v0:${seconds}:${body}`)}`,
    },
  }),
  verify: (signingSecret, { headers, body }) =>
    isValidSlackRequest({ signingSecret, body, headers: Object.fromEntries(headers) }),
  signsTime: true,
  response: [200, undefined, ""],
};

/** `algorithm` is absent for an account's auth token, and HMAC_SHA256 for a shared key. */
function twilioSender(type, algorithm) {
  const isForm = type === FORM_TYPE;
  const fields = (body) => (isForm ? querystring.parse(body) : {});
  const settings = algorithm && { "X-Twilio-Webhooks-Signature-Settings": `key=k1,algorithm=${algorithm}` };
  const message = { To: "+15005550006", Body: TEXT, MediaUrl: ["b", "a"], FromCity: "" };
  return {
    scheme: "twilio",
    makeKey: shared(() => random("hex")),
    body: () => (isForm ? querystring.stringify(message) : json(message)),
    sign({ key, id, body, hook }) {
      const url = `${hook}?team=a%20b${isForm ? "" : `&bodySHA256=${twilio.getExpectedBodyHash(body)}`}`;
      const headers = {
        "Content-Type": type,
        "I-Twilio-Idempotency-Token": id,
        "X-Twilio-Signature": twilio.getExpectedTwilioSignature(key, url, fields(body), algorithm),
        ...settings,
      };
      return { url, headers };
    },
    verify(secret, { url, headers, body }) {
      const signature = headers.get("X-Twilio-Signature");
      return isForm
        ? twilio.validateRequest(secret, signature, url, fields(body), algorithm)
        : twilio.validateRequestWithBody(secret, signature, url, body, algorithm);
    },
    response: [200, "text/xml", new twilio.twiml.MessagingResponse().toString().replace(/^<\?.*?\?>/, "")],
  };
}

const paddle = {
  scheme: "paddle",
  makeKey: shared(() => `pdl_ntfset_${random("base64")}`),
  body: (id) => json({ event_id: id, event_type: "transaction.paid", data: { id: "txn_1" } }),
  sign: ({ key, body, seconds }) => ({
    headers: { "Paddle-Signature": `ts=${seconds};h1=${hmac(key, `${seconds}:${body}`)}` },
  }),
  verify(secret, { headers, body }) {
    const signature = headers.get("Paddle-Signature");
    // The library allows five seconds, which a busy computer can exceed.
    mock.timers.enable({ apis: ["Date"], now: signature.match(/\d+/)[0] * 1000 });
    return new Paddle("key").webhooks
      .isSignatureValid(body, secret, signature)
      .finally(() => mock.timers.reset());
  },
  signsTime: true,
};

const discord = {
  scheme: "discord",
  makeKey() {
    const { publicKey, privateKey } = crypto.generateKeyPairSync("ed25519");
    const secret = Buffer.from(publicKey.export({ format: "jwk" }).x, "base64url").toString("hex");
    return { secret, signing: privateKey };
  },
  sign: ({ key, body, seconds }) => ({
    headers: {
      "X-Signature-Timestamp": seconds,
      "X-Signature-Ed25519": crypto.sign(null, Buffer.from(`${seconds}${body}`), key).toString("hex"),
    },
  }),
  verify: (secret, { headers, body }) =>
    verifyKey(body, headers.get("X-Signature-Ed25519"), headers.get("X-Signature-Timestamp"), secret),
  signsTime: true,
};

/** Supabase shows its secrets with a version in front, which its users remove for the library. */
function standard(scheme, version) {
  const webhook = (secret) => new Webhook(secret.slice(version.length));
  return {
    scheme,
    makeKey: shared(() => `${version}whsec_${random("base64")}`),
    body: () => json({}),
    sign: ({ key, id, body, seconds }) => ({
      headers: {
        "webhook-id": id,
        "webhook-timestamp": seconds,
        "webhook-signature": webhook(key).sign(id, new Date(seconds * 1000), body),
      },
    }),
    verify: (secret, { headers, body }) =>
      succeeds(Promise.resolve().then(() => webhook(secret).verify(body, Object.fromEntries(headers)))),
    signsTime: true,
  };
}

/** Draws a new `webhook-id` for each attempt, as Supabase Auth does. */
function supabase() {
  const sender = standard("supabase", "v1,");
  return {
    ...sender,
    body: (id) => json({ metadata: { uuid: id } }),
    sign: (event) => sender.sign({ ...event, id: crypto.randomUUID() }),
  };
}

const gitlabToken = {
  scheme: "gitlab",
  makeKey: shared(() => random("hex")),
  body: () => json({ object_kind: "push" }),
  sign: ({ key, id }) => ({
    headers: { "X-Gitlab-Token": key, "X-Gitlab-Event-UUID": "one-push", "Idempotency-Key": id },
  }),
};

const github = {
  scheme: "github",
  makeKey: shared(() => random("hex")),
  body: () => json({ action: "opened" }),
  sign: async ({ key, id, body }) => ({
    headers: { "X-Hub-Signature-256": await octokit.sign(key, body), "X-GitHub-Delivery": id },
  }),
  verify: (secret, { headers, body }) => octokit.verify(secret, body, headers.get("X-Hub-Signature-256")),
};

/** @type {Record<string, Sender>} By the names of their hooks. */
export const senders = {
  shopify: shopify("X-Shopify"),
  "shopify-events": shopify("Shopify"),
  slack,
  "twilio-form": twilioSender(FORM_TYPE),
  "twilio-json": twilioSender(JSON_TYPE),
  "twilio-form-sha256": twilioSender(FORM_TYPE, "HMAC_SHA256"),
  "twilio-json-sha256": twilioSender(JSON_TYPE, "HMAC_SHA256"),
  paddle,
  discord: {
    ...discord,
    body: (id) => json({ id, type: 2, data: { name: "roll" } }),
    response: [200, JSON_TYPE, '{"type":5}'],
  },
  "discord-events": {
    ...discord,
    body: (id) => json({ type: 1, event: { type: "ENTITLEMENT_CREATE", data: { id } } }),
    response: [204, undefined, ""],
  },
  gitlab: standard("gitlab", ""),
  "gitlab-token": gitlabToken,
  supabase: supabase(),
  github,
};

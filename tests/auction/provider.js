// An OpenID Connect provider on loopback: npm's `oidc-provider`, with a form that asks for a name.

import { generateKeyPairSync, randomUUID } from "node:crypto";

import { listen, require } from "./browser.js";

const { default: Provider } = await import(require.resolve("oidc-provider"));
const FORM = '<form><input name="name"><button type="submit">Continue</button></form>';
const LIFETIMES = ["AccessToken", "Grant", "IdToken", "Interaction", "RefreshToken", "Session"];

/** Sessions and refresh tokens outlive the restart that changes the key. */
const stored = new Map();
const adapter = (kind) => ({
  upsert: async (id, payload) => void stored.set(kind + id, payload),
  find: async (id) => stored.get(kind + id),
  findByUid: async (uid) => [...stored.values()].find((each) => each.kind === kind && each.uid === uid),
  consume: async (id) => void Object.assign(stored.get(kind + id), { consumed: true }),
  destroy: async (id) => void stored.delete(kind + id),
});

function withNewKey(url, origins) {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const client = {
    client_id: "auction",
    token_endpoint_auth_method: "none",
    grant_types: ["authorization_code", "refresh_token"],
    redirect_uris: origins.map((origin) => `${origin}/`),
  };
  return new Provider(url, {
    adapter,
    clients: [client],
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: randomUUID() }] },
    claims: { openid: ["sub", "name"], profile: ["name"] },
    features: { devInteractions: { enabled: false } },
    ttl: Object.fromEntries(LIFETIMES.map((name) => [name, 3600])),
    clientBasedCORS: (_, origin) => origins.includes(origin),
    issueRefreshToken: () => true,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, name: sub.replace("id-", "") }) }),
  });
}

/** Returns the provider's address, and a function that replaces its only key. */
export async function startProvider(origins) {
  const { url } = await listen(async (request, response) => {
    if (!request.url.startsWith("/interaction/")) return provider.callback()(request, response);
    const name = new URL(request.url, url).searchParams.get("name");
    if (!name) return response.writeHead(200, { "Content-Type": "text/html" }).end(FORM);
    const login = { accountId: `id-${name}` };
    const grant = new provider.Grant({ ...login, clientId: "auction" });
    grant.addOIDCScope("openid profile");
    await provider.interactionFinished(request, response, {
      login,
      consent: { grantId: await grant.save() },
    });
  });
  let provider = withNewKey(url, origins);
  return { url, rotate: () => (provider = withNewKey(url, origins)) };
}

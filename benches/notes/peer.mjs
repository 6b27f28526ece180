// The usual back end for the load of benches/notes.py: node peer.mjs SOCKET_FOLDER KEYS_FILE
// It prints its port. Statements are prepared, and a token is verified only once.

import { createPublicKey, verify } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import pg from "pg";

const [host, keys = ""] = process.argv.slice(2);
const key = createPublicKey({ key: JSON.parse(readFileSync(keys, "utf8")).keys[0], format: "jwk" });
const pool = new pg.Pool({ host, user: "postgres", max: 20, idleTimeoutMillis: 0 });

const NEWEST = `SELECT owner, title, body, done, created FROM notes
  WHERE owner = $1 AND created < $2 ORDER BY created DESC LIMIT $3`;
const ADD = `INSERT INTO notes (owner, request, title, body) VALUES ($1, $2, $3, $4)
  ON CONFLICT (owner, request) DO UPDATE SET request = excluded.request RETURNING id`;

await pool.query(`
  SET plan_cache_mode = force_generic_plan;
  ALTER ROLE postgres SET plan_cache_mode = force_generic_plan;
  CREATE TABLE notes (id serial PRIMARY KEY, owner text, title text, body text, done bool DEFAULT false,
    created timestamptz DEFAULT now(), request text, UNIQUE (owner, request));
  CREATE INDEX ON notes (owner, created)`);

/** @type {Map<string, {sub: string, exp: number}>} */
const verified = new Map();

/** @param {string} token */
function userOf(token) {
  if (!verified.has(token)) {
    const [header, claims = "", signature = ""] = token.split(".");
    if (verify(null, Buffer.from(`${header}.${claims}`), key, Buffer.from(signature, "base64url")))
      verified.set(token, JSON.parse(Buffer.from(claims, "base64url").toString()));
  }
  const claims = verified.get(token);
  return claims && claims.exp * 1000 > Date.now() ? `app:${claims.sub}` : undefined;
}

const server = createServer((request, response) => {
  let text = "";
  request.on("data", (chunk) => {
    text += chunk;
  });
  request.on("end", async () => {
    const user = userOf(request.headers.authorization?.slice("Bearer ".length) ?? "");
    if (!user) return void response.writeHead(401).end();
    const { title, body, limit, before = "infinity" } = JSON.parse(text);
    const isWrite = request.url?.endsWith("/add");
    const { rows } = await pool.query(
      isWrite
        ? { name: "add", text: ADD, values: [user, request.headers["idempotency-key"], title, body] }
        : { name: "newest", text: NEWEST, values: [user, before, limit] },
    );
    response.setHeader("content-type", "application/json").end(JSON.stringify(isWrite ? rows[0].id : rows));
  });
});
server.listen(0, "127.0.0.1", () => console.log(JSON.stringify(server.address())));

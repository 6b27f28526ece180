import { readFileSync } from "node:fs";

import { tlsFetch } from "./client/statehouse/node.js";
import * as io from "./io.js";
import { sell } from "./sell.js";

const { SELLER_CA: ca, SELLER_USER: user = "", SELLER_PASSWORD: password = "" } = process.env;
const options = ca ? { fetch: tlsFetch({ ca: readFileSync(ca) }), user, password } : {};
await sell(process.argv.slice(2), io, options);

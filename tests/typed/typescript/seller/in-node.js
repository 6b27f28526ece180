import * as io from "./io.js";
import { sell } from "./sell.js";

await sell(process.argv.slice(2), io);

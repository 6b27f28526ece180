// `caller.mjs HTTP_URL MACHINE` moves money, and prints both balances and the amount in a refusal.

import { TallyClient } from "./client/tally.mjs";

const [addresses, machine] = process.argv.slice(2);
const tally = new TallyClient({ addresses, machine });
const left = await tally.transfer({ source: "A", target: "B", amount: 30n });
const refusal = await tally.deposit({ account: "A", amount: -1n }).catch((error) => error);
console.log(`${left} ${await tally.balance({ account: "B" })} ${refusal.data.value}`);
await tally.close();

// Tries to buy every seat, in Node or in a browser.

import { Failure, SeatsClient } from "./client/seats.mjs";

/**
 * @param {string[]} args ADDRESSES MACHINE CUSTOMER SEATS
 * @param {{print(line: string): unknown, readLine(): Promise<unknown>}} io
 * @param {Partial<ConstructorParameters<typeof SeatsClient>[0]>} options
 */
export async function sell([addresses = "", machine, customer = "", count], io, options = {}) {
  const { print, readLine } = io;
  const seats = Number(count);
  const client = new SeatsClient({ addresses, machine, timeoutMs: 60_000, ...options });
  const events = await client.watch({ from: 1n });

  async function buyAll() {
    await print("ready");
    await readLine();
    const untried = shuffled(seats, customer).values();
    await Promise.all(Array.from({ length: 16 }, () => buyEach(untried)));
  }

  /** @param {Iterable<number>} untried */
  async function buyEach(untried) {
    for (const seat of untried) {
      try {
        await client.buy({ seat, customer });
        await print(`won ${seat}`);
      } catch (error) {
        if (!(Failure.isRefusal(error) && error.data.tag === "taken")) throw error;
      }
    }
  }

  async function watchSales() {
    /** @type {[number, string][]} */
    const sales = [];
    for await (const { event } of events) {
      if (event.tag === "sold" && sales.push([event.value.seat, event.value.customer]) === seats) break;
    }
    return sales;
  }

  try {
    const [sales] = await Promise.all([watchSales(), buyAll()]);
    await print(`events ${JSON.stringify(sales)}`);
  } finally {
    await client.close();
  }
}

/**
 * Returns the numbers from 1 to `count`, in an order that depends on the name.
 * @param {number} count
 * @param {string} name
 */
function shuffled(count, name) {
  let state = Array.from(name).reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 0x7fffffff, 1);
  const ranked = Array.from({ length: count }, (_, at) => {
    state = (state * 48271) % 0x7fffffff;
    return { seat: at + 1, rank: state };
  });
  return ranked.sort((a, b) => a.rank - b.rank).map(({ seat }) => seat);
}

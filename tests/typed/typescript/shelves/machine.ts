// Commands that touch many rows, whose fuel tests/typed/fuel.py measures.

import { command, t, table } from "./statehouse/guest.js";

const Item = t.record("item", { name: t.string, maker: t.string, cents: t.s64, stock: t.u32, sold: t.u32 });
const Shelf = t.record("shelf", {
  name: t.string,
  labels: t.list(t.string),
  items: t.list(Item),
  visits: t.u32,
});

export const items = table("items", t.u32, Item);
export const shelves = table("shelves", t.u32, Shelf);

const args = { count: t.u32 };

export const fill = command({ args }, ({ count }) => {
  for (let key = 0; key < count; key++) {
    const item = { name: `Item number ${key}`, maker: "Miller and Sons", cents: 1250n, stock: 900, sold: 0 };
    items.set(key, item);
    const labels = ["kitchen", "on sale", "fragile"];
    shelves.set(key, { name: `Shelf number ${key}`, labels, items: [item, item], visits: 0 });
  }
});

export const sell = command({ args }, ({ count }) => {
  for (let key = 0; key < count; key++) {
    const item = items.get(key);
    if (!item) throw new Error(`there is no item ${key}`);
    item.stock--;
    item.sold++;
    items.set(key, item);
  }
});

export const visit = command({ args }, ({ count }) => {
  for (let key = 0; key < count; key++) {
    const shelf = shelves.get(key);
    if (!shelf) throw new Error(`there is no shelf ${key}`);
    shelf.visits++;
    shelves.set(key, shelf);
  }
});

export const countVisits = command({ args, returns: t.u32 }, ({ count }) => {
  let sum = 0;
  for (let key = 0; key < count; key++) sum += shelves.get(key)?.visits ?? 0;
  return sum;
});

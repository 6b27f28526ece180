// Uses five popular packages, modules of each kind, and `Intl`.

import Decimal from "decimal.js";
import _ from "lodash";
import { DateTime } from "luxon";
import { v4, v5, v7, validate } from "uuid";
import { z } from "zod";

import { behaviorOf } from "./cases.js";
import rates from "./rates.json" with { type: "json" };
import { gross } from "./tax.cjs";

const Order = z.object({ email: z.email(), site: z.url(), count: z.number().int().positive() });
const SUMMER = new Date("2024-07-03T09:46:40Z");
const euros = new Intl.NumberFormat("de-DE", { style: "currency", currency: "EUR" });

export const behavior = behaviorOf({
  zod(json) {
    const { data, error } = Order.safeParse(JSON.parse(json));
    return error ? error.issues.map(({ path, code }) => `${path}: ${code}`).join(", ") : data.email;
  },
  "zod-async": async (text) =>
    z
      .string()
      .refine(async (each) => each !== "")
      .parseAsync(text),
  luxon: (zone) => DateTime.fromISO("2026-03-28T12:00", { zone }).plus({ days: 1 }).toISO(),
  "luxon-now": () => DateTime.now().setZone("Asia/Tokyo").setLocale("fr").toFormat("d MMMM yyyy, HH:mm"),
  lodash: () => JSON.stringify(_.groupBy([1.3, 2.1, 2.4], Math.floor)) + _.template("<%= a %>")({ a: 7 }),
  debounce: () => _.debounce(() => {}, 10)(),
  decimal: () => new Decimal("0.1").plus("0.2").times("1e20").toFixed(),
  uuid: () => `${v5("example.com", v5.DNS)} ${validate(v4())} ${new Set([v4(), v4()]).size}`,
  "uuid-time": () => v7({ msecs: Date.now() }).slice(0, 13),
  modules: () => String(gross(200, rates.de)),

  zone: (timeZone) => SUMMER.toLocaleString("en-US", { timeZone }),
  date: (locale) => SUMMER.toLocaleDateString(locale, { dateStyle: "full" }),
  time: (timeZone) => SUMMER.toLocaleTimeString("en-GB", { timeZone, timeZoneName: "short" }),
  calendar: (calendar) => SUMMER.toLocaleDateString("en-US", { calendar }),
  currency: (currency) => (1234567.891).toLocaleString("en-US", { style: "currency", currency }),
  euros: (amount) => euros.format(amount).replace("\u00a0", " "),
  number: (locale) => [1234567.5, 2n ** 64n].toLocaleString(locale).replaceAll("\u202f", " "),
  words: () =>
    new Intl.ListFormat("de").format([
      new Intl.RelativeTimeFormat("de", { numeric: "auto" }).format(-1, "day"),
      new Intl.PluralRules("en", { type: "ordinal" }).select(22),
    ]),
  sort: (words) => String(words.split(" ").sort((a, b) => a.localeCompare(b))),
  collate: (locale) => String("z".localeCompare("ä", locale)),
  upper: (locale) => "i".toLocaleUpperCase(locale),
  segments: () => String(new Intl.Segmenter()),
});

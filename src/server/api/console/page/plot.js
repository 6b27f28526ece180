// Live line plots of the last minutes. The browser keeps the samples; the node stores none.

import { card, count, div, element, hint, size } from "./widgets.js";

// The time axis grows in these steps.
const SPANS_S = [30, 60, 120, 300];
// Samples that are further apart are not connected.
const GAP_MS = 10_000;
// The number of `series-N` classes in the style sheet.
const COLOURS = 6;
const [LEFT, TOP, BOTTOM] = [60, 6, 128];

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// A round number that is at least `value`, and whose half is round too.
function axisEnd(value, isBytes) {
  if (isBytes) return 2 ** Math.ceil(Math.log2(value));
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 10].map((step) => step * power).find((end) => end >= value);
}

// A card with a plot. `add` takes pairs of a series' name and its value, which is undefined if unknown.
// `addCounters` takes totals instead, and plots their growth per second.
export function plot(title, description, format = count) {
  const picture = shape("svg", { class: "plot", role: "img", "aria-label": description });
  const legend = div("legend");
  let [samples, counters] = [[], undefined];

  function draw() {
    const [last, right] = [samples.at(-1), picture.clientWidth];
    if (!last || !right) return;
    const span = SPANS_S.find((seconds) => last.time - samples[0].time <= seconds * 1000);
    const known = samples.flatMap(({ values }) => [...values.values()]).filter(Number.isFinite);
    const end = axisEnd(Math.max(2, ...known), format === size);
    const x = (time) => right - ((last.time - time) / 1000 / span) * (right - LEFT);
    const y = (value) => BOTTOM - (value / end) * (BOTTOM - TOP);
    picture.replaceChildren(
      shape("text", { x: LEFT, y: BOTTOM + 18 }, span < 60 ? `${span} s ago` : `${span / 60} min ago`),
      shape("text", { x: right, y: BOTTOM + 18, "text-anchor": "end" }, "now"),
      ...[0, end / 2, end].flatMap((value) => [
        shape("line", { x1: LEFT, x2: right, y1: y(value), y2: y(value) }),
        shape("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
      ]),
    );
    legend.replaceChildren();
    [...last.values].forEach(([name, value], index) => {
      const steps = samples.map(({ time, values }, at) => {
        if (values.get(name) === undefined) return "";
        const before = samples[at - 1];
        const isConnected = before?.values.get(name) !== undefined && time - before.time < GAP_MS;
        return `${isConnected ? "L" : "M"}${x(time)},${y(values.get(name))}`;
      });
      const className = `series-${index % COLOURS}`;
      picture.append(shape("path", { class: className, d: steps.join("") }));
      if (value >= 0) picture.append(shape("circle", { class: className, cx: right, cy: y(value), r: 3 }));
      legend.append(element("span", { className }, `${name} `, element("b", {}, format(value))));
    });
  }

  function add(pairs) {
    const time = performance.now();
    samples = samples.filter((sample) => time - sample.time <= SPANS_S.at(-1) * 1000);
    samples.push({ time, values: new Map(pairs) });
    draw();
  }

  function addCounters(totals) {
    const time = performance.now();
    add(Object.entries(totals).map(([name, total]) => {
      // Unknown at first, and after a restart has reset the counter.
      const rate = ((total - counters?.totals[name]) * 1000) / (time - counters?.time);
      return [name, rate >= 0 ? rate : undefined];
    }));
    counters = { time, totals };
  }

  const whole = card(title, hint(description), picture, legend);
  new ResizeObserver(() => requestAnimationFrame(draw)).observe(whole);
  return Object.assign(whole, { add, addCounters });
}

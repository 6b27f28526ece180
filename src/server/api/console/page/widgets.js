// Elements and formats that all views share. Strings always become text nodes, never markup.

export function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

export const div = (className, ...children) => element("div", { className }, ...children);
export const heading = (text) => element("h1", {}, text);
export const hint = (text) => element("p", { className: "muted" }, text);
export const code = (text) => element("code", {}, text);
export const block = (text) => element("pre", { tabIndex: 0 }, text);
export const badge = (tone, text) => element("span", { className: `badge ${tone}` }, text);
export const message = (tone, text) => element("p", { className: `notice ${tone}` }, text);
export const field = (label, control) => element("label", {}, label, control);
export const input = (properties) => element("input", { spellcheck: false, ...properties });
export const submit = (value, className = "primary") => element("button", { value, className }, value);
export const button = (text, onclick, className = "") =>
  element("button", { type: "button", onclick, className }, text);
export const card = (title, ...children) =>
  element("section", { className: "card", ariaLabel: title }, element("h2", {}, title), ...children);

const UNKNOWN = "–";

export function facts(values) {
  const fact = ([name, value]) => div("", element("dt", {}, name), element("dd", {}, value ?? UNKNOWN));
  return element("dl", {}, ...Object.entries(values).map(fact));
}

// Replaces only the children that differ, so that focus and selection survive a refresh.
export function update(parent, children) {
  children.forEach((child, index) => {
    const old = parent.children[index];
    if (!old) parent.append(child);
    else if (old.tagName === "TR") update(old, [...child.children]);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (parent.children.length > children.length) parent.lastChild.remove();
}

// A place for one message, which screen readers announce.
export function notice() {
  const place = element("div", { className: "stack", role: "status" });
  place.show = (tone, text) => update(place, [message(tone, text)]);
  place.clear = () => place.replaceChildren();
  return place;
}

// A table whose rows `show` sets. Columns whose names begin with # hold numbers.
export function table(columns, emptyText = "None.") {
  const cell = (tag) => (content, index) =>
    element(tag, { className: columns[index].startsWith("#") ? "number" : "" }, content ?? UNKNOWN);
  const head = element("tr", {}, ...columns.map((name) => name.replace("#", "")).map(cell("th")));
  const [body, empty] = [element("tbody"), element("p", { className: "muted", hidden: true }, emptyText)];
  const whole = div("scroll", element("table", {}, element("thead", {}, head), body), empty);
  // Lets the keyboard scroll a wide table.
  whole.tabIndex = 0;
  whole.clear = () => body.replaceChildren();
  whole.show = (rows) => {
    update(body, rows.map((row) => element("tr", {}, ...row.map(cell("td")))));
    empty.hidden = rows.length > 0;
  };
  return whole;
}

// A table with pages. `load(after)` returns the `rows` of a page, and `next` if another page follows.
// `refresh` updates the page in place, `reload` replaces its rows, and `restart` goes to the first one.
export function pagedTable(columns, emptyText, load) {
  const [rows, errors] = [table(columns, emptyText), notice()];
  let [cursors, next, latest] = [[], undefined, 0];
  async function show(isNewPage) {
    const request = ++latest;
    const page = await load(cursors.at(-1));
    if (request !== latest) return;
    next = page.next;
    errors.clear();
    if (isNewPage) rows.clear();
    rows.show(page.rows);
    back.ariaDisabled = !cursors.length;
    forward.ariaDisabled = !next;
    buttons.hidden = !cursors.length && !next;
  }
  function turn(wanted) {
    [cursors, next] = [wanted, undefined];
    return show(true).catch((error) => {
      rows.clear();
      errors.show("bad", error.message);
    });
  }
  const back = button("Previous", () => cursors.length && turn(cursors.slice(0, -1)));
  const forward = button("Next", () => next && turn([...cursors, next]));
  const buttons = element("div", { className: "row", hidden: true }, back, forward);
  const whole = div("stack", errors, rows, buttons);
  const reload = () => turn(cursors);
  return Object.assign(whole, { refresh: () => show(false), reload, restart: () => turn([]) });
}

// Runs a request that may change something, and shows its error in the notice `result`.
export async function attempt(result, action) {
  result.clear();
  try {
    await action();
  } catch (error) {
    result.show("bad", error.message + (error.unanswered ? " The request may have been carried out." : ""));
  }
}

// A form that runs `action(result, button)`, one at a time, and shows its error in the notice `result`.
export function form(children, action) {
  const result = notice();
  const whole = element("form", { className: "stack" }, ...children, result);
  whole.onsubmit = async (event) => {
    event.preventDefault();
    if (whole.ariaBusy) return;
    whole.ariaBusy = true;
    await attempt(result, () => action(result, event.submitter?.value));
    whole.ariaBusy = null;
  };
  return whole;
}

export function showDialog(title, ...children) {
  const dialog = element("dialog", { ariaLabel: title, onclose: () => dialog.remove() });
  dialog.append(element("h2", {}, title), ...children, div("row", button("Close", () => dialog.close())));
  document.querySelector("main").append(dialog);
  dialog.showModal();
  return dialog;
}

// Asks before it runs `action`, whose error the dialog shows. The focus begins on Cancel.
export function showConfirmation(title, verb, children, action) {
  const dialog = element("dialog", { ariaLabel: title, onclose: () => dialog.remove() });
  const cancel = Object.assign(button("Cancel", () => dialog.close()), { autofocus: true });
  const confirm = form([div("row", submit(verb, "bad"), cancel)], () => action().then(() => dialog.close()));
  dialog.append(element("h2", {}, title), ...children, confirm);
  document.querySelector("main").append(dialog);
  dialog.showModal();
}

const decimal = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
export const count = (number) => (number === undefined ? UNKNOWN : decimal.format(number));
export const dateTime = (ms) => new Date(Number(ms)).toLocaleString();
export const world = (name) => name.replace("WORLD_", "").toLowerCase();
export const machinePath = (name, tab = "") => `#/machines/${encodeURIComponent(name)}/${tab}`;

export function size(bytes) {
  if (bytes === undefined) return UNKNOWN;
  const power = Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  return `${count(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export function duration(ms) {
  if (ms === undefined) return UNKNOWN;
  const [s, min, h, d] = [1000, 60_000, 3_600_000, 86_400_000].map((unit) => Math.floor(ms / unit));
  if (d) return `${d} d ${h % 24} h`;
  if (h) return `${h} h ${min % 60} min`;
  if (min) return `${min} min ${s % 60} s`;
  return s ? `${s} s` : `${ms} ms`;
}

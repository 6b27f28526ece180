// Uses the console as an operator does. The tests share one cluster and one page, and run in order.

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const readline = require("node:readline");
const { after, before, describe, it } = require("node:test");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const { BINARY, CHROMIUM, SCREENSHOTS } = process.env;
const PASSWORD = "correct horse";
const MARKUP = "<img src=x onerror=alert(1)><b>bold</b>";
const TIMEOUT_MS = 30_000;

const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^STATEHOUSE_(?!COMPILER)/.test(name)));
const directory = fs.mkdtempSync(path.join(os.tmpdir(), "statehouse-console-"));
const [nodes, faults] = [[], []];
let browser, page, origin;

function cleanUp() {
  for (const node of nodes) node.kill("SIGKILL");
  fs.rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
}
process.on("exit", cleanUp);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

async function serve(name, ...options) {
  const ports = ["--client", "--peer", "--http"].flatMap((option) => [option, "127.0.0.1:0"]);
  const all = ["serve", "--json", "--name", name, "--data-dir", path.join(directory, name), ...ports];
  const node = spawn(BINARY, [...all, ...options], { env });
  nodes.push(node);
  let log = "";
  node.stderr.on("data", (text) => (log += text));
  for await (const line of readline.createInterface(node.stdout)) return JSON.parse(line).ready;
  throw new Error(`${name} did not start: ${log}`);
}

function cli(line, input = "") {
  const options = { env, input, encoding: "utf8", stdio: "pipe", timeout: TIMEOUT_MS };
  return execFileSync(BINARY, line.split(" "), options).trim();
}

const apply = (machine, command) => cli(`apply ${machine} -`, command);
const putAll = (rows) => cli("kv import -", rows.map((row) => JSON.stringify(row)).join("\n"));
const see = (text, within = page) => within.getByText(text).first().waitFor();
const row = (hasText) => page.locator("tbody tr", { hasText });
const region = (name) => page.getByRole("region", { name, exact: true });
const click = (name) => page.getByRole("button", { name, exact: true }).click();
const buttons = (name) => page.getByRole("button", { name });
const fact = (name, value) => page.locator(`dt:text-is("${name}") + dd`, { hasText: RegExp(`^${value}$`) });
const fill = (label, text) => page.getByLabel(label, { exact: true }).fill(text);

// Goes to a view, and waits until it has replaced the former one.
async function open(view) {
  const former = await page.waitForSelector("h1");
  await page.goto(`${origin}/#/${view}`);
  await former.waitForElementState("hidden");
}

// Checks the accessibility of the view, contrast included, in both themes.
async function inspect(name) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    if (SCREENSHOTS) await page.screenshot({ path: path.join(SCREENSHOTS, `${name}-${colorScheme}.png`) });
    const runOnly = colorScheme === "dark" ? ["color-contrast"] : ["wcag2a", "wcag2aa"];
    const check = async (options) => (await window.axe.run(options)).violations;
    const found = await page.evaluate(check, { runOnly, preload: false, resultTypes: ["violations"] });
    assert.deepEqual(found.map((violation) => `${violation.id}: ${violation.nodes[0].html}`), []);
  }
}

// Fills in the form of a row by its labels, saves it, and waits for the text `outcome`.
async function save(values, outcome) {
  for (const [label, text] of Object.entries(values)) {
    await page.locator("dialog").getByLabel(label, { exact: true }).fill(text);
  }
  await click("Save");
  await see(outcome);
}

// Presses Tab until the element has the focus.
async function tabTo(target) {
  for (let presses = 0; presses < 30; presses++) {
    if (await target.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`the keyboard does not reach ${target}`);
}

describe("the console", () => {
  before(async () => {
    cli(`init --data-dir ${path.join(directory, "alpha")}`);
    const { client, http } = await serve("alpha");
    await Promise.all(["beta", "gamma"].map((name) => serve(name, "--join", client)));
    env.STATEHOUSE_ENDPOINTS = client;
    origin = `http://${http}`;
    // No name resolves, except for one that leads to the node.
    const names = "--host-resolver-rules=MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
    browser = await chromium.launch({ executablePath: CHROMIUM, args: [names, "--disable-gpu"] });
    page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => faults.push(error.message));
    page.on("request", (request) => request.url().startsWith(`${origin}/`) || faults.push(request.url()));
    page.on("console", (line) => line.text().includes("Security Policy") && faults.push(line.text()));
    await page.goto(origin);
  });

  after(async () => {
    await browser?.close();
    cleanUp();
  });

  it("shows nodes and plots their load, without losing the focus", async () => {
    await see("serving", row("gamma"));
    await see("commands", region("Load"));
    await tabTo(page.getByRole("link", { name: "kv" }));
    const load = setInterval(() => cli("kv put colour green"), 300);
    try {
      await see(/commands (?!0$)[\d.]+$/, region("Load"));
      await region("Load").locator("path[d*=L]").first().waitFor({ state: "attached" });
    } finally {
      clearInterval(load);
    }
    await see(/gamma [\d.,]+ [KM]iB/, region("Disk"));
    await see(/beta \d/, region("Lag"));
    await inspect("cluster");
    await page.keyboard.press("Enter");
    await see("leader", region("Replicas"));
    await inspect("machine");
  });

  it("pages through keys, and shows any bytes as text", async () => {
    putAll([
      { key: MARKUP, value: MARKUP }, { key: { hex: "62ff" }, value: "käse\u202e" },
      ...Array.from({ length: 60 }, (_, n) => ({ key: `user/${100 + n}`, value: `{"visits": ${n}}` })),
    ]);
    await tabTo(page.getByRole("link", { name: "Keys" }));
    await page.keyboard.press("Enter");
    await see("käse\\u{202e}", row("b\\xff"));
    await tabTo(page.getByRole("button", { name: MARKUP }));
    await page.keyboard.press("Enter");
    await see(MARKUP, page.locator("dialog pre"));
    assert.equal(await page.locator("main img, main b").count(), 0);
    await inspect("key");
    await page.keyboard.press("Escape");
    await click("Next");
    await see("user/159");
    assert.equal(await row("user/").count(), 13);
    await inspect("keys");
    await fill("Prefix", "user/11");
    await click("Show keys");
    await see("user/110");
    assert.equal(await row("user/").count(), 10);
  });

  it("writes keys and follows events", async () => {
    await open("machines/kv/try");
    await fill("Key", "shape");
    await fill("Value", "round");
    await click("Put");
    await see("Written at revision");
    assert.equal(cli("kv get shape"), "round");
    await click("Delete");
    await see("Deleted at revision");
    await open("machines/kv/events");
    await see("user/159");
    await fill("Prefix", "sha");
    await click("Watch");
    await see("round", row("shape"));
    cli("kv put shape square");
    await see("square", row("shape").first());
    assert.deepEqual(await page.locator("tbody .badge").allTextContents(), ["put", "delete", "put"]);
    cli(`kv put shape ${"oval-".repeat(100)}end`);
    const long = page.getByText(/oval-end$/);
    assert.ok(await long.evaluate((text) => text.scrollWidth <= Math.min(text.clientWidth, innerWidth)));
    await inspect("events");
    await open("machines");
    const metrics = async () => (await fetch(`${origin}/metrics`)).text();
    for (const end = Date.now() + TIMEOUT_MS; !/^statehouse_watches 0$/m.test(await metrics()); ) {
      assert.ok(Date.now() < end, "the watch stays open");
    }
  });

  it("shows the figures of functions, and follows the log", async () => {
    const guest = path.join(__dirname, "../../guests/visitors/visitors.component.wasm");
    cli(`machine create hall --module ${guest}`);
    const say = (text) => apply("hall", JSON.stringify({ say: { text } }));
    // On a busy computer, a replica may answer too late, which adds a gap.
    const records = region("Log").locator("tr", { hasNotText: "does not answer" });
    const lines = () => records.locator(".lines").allTextContents();
    say(`${MARKUP}\u202e\u001b[2J`);
    await open("machines/hall/calls");
    await see(`${MARKUP}\\u{202e}\\u{1b}[2J`, row("command say"));
    assert.equal(await page.locator("main img, main b").count(), 0);
    for (const name of ["refuse", "crash"]) assert.throws(() => cli(`call hall ${name}`));
    cli("call hall echo anybody");
    await see("anybody", row("query echo"));
    await see("echo", region("Functions"));
    const cells = (rows) => rows.map((row) => [...row.cells].slice(0, 5).map((cell) => cell.textContent));
    const figures = await region("Functions").locator("tbody tr").evaluateAll(cells);
    assert.deepEqual(figures.map(String).slice(0, 4), [
      "crash,command,1,0,1", "echo,query,1,0,0", "refuse,command,1,1,0", "say,command,1,0,0",
    ]);
    await inspect("calls");
    await click("Pause");
    const shown = await lines();
    assert.equal(shown.length, 3, shown.join("\n"));
    say("later");
    for (let polls = 0; polls < 3; polls++) await page.waitForResponse("**/Calls/ReadLog");
    assert.deepEqual(await lines(), shown);
    await click("Resume");
    assert.equal((await lines())[0], "later");
    await fill("Filter", "Crash");
    assert.match((await lines()).join("|"), /^panicked at \S+lib\.rs:\d+[^|]+$/);
  });

  it("lists leases with their keys, and sessions", async () => {
    const lease = cli("lease grant --ttl 1h --id 9007199254740993123");
    cli(`kv put lock held --lease ${lease}`);
    cli("session open --ttl 5m");
    await open("machines/kv/leases");
    await row(lease).waitFor();
    await see("5 min 0 s", row("session"));
    await inspect("leases");
    await click(lease);
    await see("lock", page.locator("dialog"));
  });

  it("shows fewer keys on a page if their values are large", async () => {
    putAll([1, 2, 3, 4, 5].map((n) => ({ key: `wide/${n}`, value: "x".repeat(900_000) })));
    await open("machines/kv/keys");
    await fill("Prefix", "wide/");
    await click("Show keys");
    await see("878.9 KiB", row("wide/1"));
    assert.equal(await row("wide/").count(), 3);
  });

  it("uploads a module, creates a machine and sends it commands", async () => {
    await open("modules");
    const huge = path.join(directory, "huge.wasm");
    fs.writeFileSync(huge, "");
    fs.truncateSync(huge, 65 << 20);
    await page.getByLabel("Component").setInputFiles(huge);
    await click("Upload");
    await see("limits.module_bytes_max");
    const notes = path.join(directory, "nötes.wasm");
    fs.copyFileSync(path.join(__dirname, "../../guests/notes/notes.component.wasm"), notes);
    await page.getByLabel("Component").setInputFiles(notes);
    await click("Upload");
    await see("Uploaded nötes.wasm");
    await see("stored", row("nötes.wasm"));
    await inspect("modules");
    await page.keyboard.type("notes\n");
    await fill("Input", "nonsense");
    await click("Apply");
    await see("NAME=TEXT is expected");
    await fill("Input", "milk=two pints");
    await click("Apply");
    await see("two pints", page.locator("pre"));
    assert.equal(cli("query notes milk"), "two pints");
    await inspect("command");
    await page.getByLabel("Format").selectOption("Hexadecimal");
    await click("Query");
    await see('"mi" is not a byte');
    await fill("Input", "6d696c6b");
    await click("Query");
    await see("74 77 6f");
  });

  it("has a form for each function of a typed machine", async () => {
    const [bank, wit] = ["bank.wasm", "bank.wit"].map((name) => path.join(directory, name));
    fs.copyFileSync(path.join(__dirname, "../../guests/bank/bank.component.wasm"), bank);
    fs.writeFileSync(wit, `package example:bank;
      interface commands {
        variant failure { unknown-account(string), too-little(s64), bad-amount(s64) }
        /// ${MARKUP}
        deposit: func(account: string, amount: s64) -> result<s64, failure>;
      }
      interface queries {
        enum mood { calm, cross }
        type statehouse-decimal = string;
        type statehouse-date = string;
        record uuid { high: u8 }
        balance: func(account: string) -> option<s64>;
        quote: func(price: statehouse-decimal, day: option<statehouse-date>, id: uuid);
        survey: func(mood: mood, is-sure: bool, note: option<string>, marks: list<u32>);
      }`);
    cli(`module embed ${bank} --interface ${wit}`);
    cli(`machine create bank --module ${bank}`);
    await open("machines/bank/try");
    await see(MARKUP);
    await fill("account: string", MARKUP);
    await fill("amount: s64", "many");
    await click("Apply");
    await see(/amount: .*s64.*many/, page.getByRole("status"));
    await fill("amount: s64", "-1");
    await click("Apply");
    await see('{"bad-amount":"-1"}');
    await fill("amount: s64", "9007199254740993");
    await click("Apply");
    await see("Applied at revision");
    assert.equal(await page.locator("main img, main b").count(), 0);
    await inspect("function");
    await page.getByLabel("Function").selectOption("balance");
    await fill("account: string", MARKUP);
    await click("Query");
    await see('"9007199254740993"', page.locator("pre"));
    await page.getByLabel("Function").selectOption("survey");
    await page.getByLabel("mood: mood").selectOption("cross");
    await fill("marks: list<u32>", '[1], "note": "smuggled"');
    await click("Query");
    await see("marks: this is not JSON");
    await fill("marks: list<u32>", "[1, 2]");
    const [request] = await Promise.all([page.waitForRequest("**/bank/survey"), click("Query")]);
    assert.deepEqual(request.postDataJSON(), { mood: "cross", "is-sure": false, marks: [1, 2] });
    await page.getByLabel("Function").selectOption("quote");
    await fill("price: decimal", "1.50");
    await fill("day: option<date>", "2027-01-31");
    await fill("id: uuid", '{"high":1}');
    const [quote] = await Promise.all([page.waitForRequest("**/bank/quote"), click("Query")]);
    assert.equal(quote.postData(), '{"price":"1.50","day":"2027-01-31","id":{"high":1}}');
    await open("machines/notes/tables");
    await see("does not describe its tables");
  });

  it("lists tables, pages through rows, and looks them up by key or index", async () => {
    cli(`machine create auction --module ${path.join(__dirname, "../../guests/lots/lots.component.wasm")}`);
    cli("call auction fill 60");
    await open("machines/auction/tables");
    await see("60", row("seller, ends · code (unique)"));
    await see("lot 50");
    await inspect("tables");
    await click("Next");
    await see("lot 60");
    assert.equal(await row(/lot \d/).count(), 10);
    await page.getByLabel("Look up by").selectOption("seller, ends");
    await fill("ends: timestamp", "soon");
    await click("Show rows");
    await see("without a gap");
    await fill("seller: string", "s3");
    await click("Show rows");
    await see("expected timestamp");
    await fill("ends: timestamp", "");
    await page.getByLabel("Order").selectOption("descending");
    await click("Show rows");
    await see("lot 13");
    assert.deepEqual(await page.locator("td .link").allTextContents(), ["53", "43", "33", "23", "13", "3"]);
    await page.getByLabel("Look up by").selectOption("the key");
    await fill("Key: u64", "7");
    await click("Show rows");
    await see("lot 7");
    assert.equal(await row(/lot \d/).count(), 1);
  });

  it("edits the rows of tables exactly, and overwrites no concurrent change", async () => {
    const id = "9007199254740993";
    const stored = () => JSON.parse(cli(`call auction get ${id}`));
    const put = (value) =>
      execFileSync(BINARY, ["table", "put", "auction", "lots", id, JSON.stringify(value)], { env });
    await fill("Key: u64", id);
    await click("Show rows");
    await see("No rows.");
    await click("Add a row");
    await save({
      "Key: u64": "7", "title: string": MARKUP, "price: decimal": `${id}.10`,
      "ends: timestamp": "2027-01-01T10:00:00.000001+01:00",
    }, "a row with this key exists already");
    await save({ "Key: u64": id, "code: option<string>": "c7" }, "already has a row with this code");
    await save({ "code: option<string>": "" }, `Saved row ${id}.`);
    await see(MARKUP, row(`${id}.10`));
    assert.equal(await page.locator("main img, main b").count(), 0);
    await see("61", region("Tables"));
    const lot = { title: MARKUP, seller: "", price: `${id}.10`, ends: "2027-01-01T09:00:00.000001Z" };
    assert.deepEqual(stored(), { ...lot, open: true });

    await click(id);
    const changed = { ...lot, title: 'a\r\n"},\\', code: "", open: false, tags: ["]", ":"] };
    put(changed);
    await save({ "seller: string": "ann" }, "the row has changed");
    assert.deepEqual(stored(), changed);
    await click("Close");
    await click(id);
    await inspect("row");
    await save({ "seller: string": "ann" }, `Saved row ${id}.`);
    assert.deepEqual(stored(), { ...changed, seller: "ann" });

    for (const outcome of ["the row has changed", `Deleted row ${id}.`]) {
      await click(id);
      await click("Delete…");
      put(changed);
      await click("Delete");
      await see(outcome);
      await page.keyboard.press("Escape");
    }
    assert.equal(stored(), null);
  });

  it("shows the progress of tables, mends an unreadable row, and takes keys of several parts", async () => {
    cli(`call auction raw-put ${btoa("lots\0\0\0\0\0\0\0\0\x01")} ${btoa(MARKUP)}`);
    cli("outbox pause auction");
    cli("table reindex auction lots --no-wait");
    await open("machines/auction/tables/lots");
    await see("indexing: 0 rows");
    cli("outbox resume auction");
    await see("1 failed and 0 duplicate rows");
    await inspect("unreadable");
    await click("1");
    await see(MARKUP, page.locator("dialog pre"));
    await save({ "price: decimal": "4.20", "ends: timestamp": "2027-01-01T10:00:00Z" }, "Saved row 1.");
    await row("4.20").waitFor();
    await page.getByRole("link", { name: "notes" }).click();
    await see("No rows.", region("Rows of notes"));
    await click("Add a row");
    await save({ "Key 1: string": "a", "Key 2: u32": "2", "Value: string": "hello" }, "Saved row");
    await see("hello", row('["a",2]'));
  });

  it("shows a crash that no client saw, and no outbox before the machine has one", async () => {
    const courier = path.join(__dirname, "../../guests/courier/courier.component.wasm");
    cli(`machine create courier --module ${courier}`);
    apply("courier", "break");
    apply("courier", "lease 1000");
    await open("machines/courier/");
    await see(/no client sent: 1\. Last crash: lease-ended at /);
    await page.reload();
    await see("Last crash");
    assert.equal(await page.getByRole("link", { name: "Outbox" }).count(), 0);
  });

  it("pages through an outbox, and shows payloads and reasons as text", async () => {
    apply("courier", `send nobody note ${MARKUP}`);
    apply("courier", `post nowhere ${MARKUP}${"ä".repeat(200)}`);
    apply("courier", "after 0 refuse note refused");
    apply("courier", "after 0 fragile note mended");
    apply("courier", "times 22 after 86400000 note later");
    await page.reload();
    await page.getByRole("link", { name: "Outbox" }).click();
    const [failed, waiting] = [region("Failed entries"), region("Waiting entries")];
    await see(`note ${MARKUP}`, row('no machine is called "nobody"'));
    await see("refused with code 7: no", failed);
    await see("the command crashed", row("fragile note mended"));
    await see("Last crash: timer");
    const counts = { "Timers and replies": 23, Messages: 0, Webhooks: 0, Retrying: 1, Failed: 3 };
    for (const [name, value] of Object.entries(counts)) await fact(name, value).waitFor();
    assert.equal(await waiting.getByRole("button", { name: "Retry" }).count(), 1);
    await inspect("outbox");
    await click("Show webhook 2");
    await see("439 B", page.locator("dialog"));
    assert.equal(await page.locator("dialog pre").textContent(), `${MARKUP}${"ä".repeat(108)}…`);
    assert.equal(await page.locator("main img, main b").count(), 0);
    await page.keyboard.press("Escape");
    assert.equal(await waiting.locator("tbody tr").count(), 20);
    await click("Next");
    await buttons("Show timer 26").waitFor();
    assert.deepEqual(await waiting.locator(".link").allTextContents(), ["24", "25", "26"]);
    await click("Previous");
  });

  it("drops an entry only after confirmation", async () => {
    await click("Drop message 1");
    await see(`note ${MARKUP}`, page.locator("dialog"));
    await inspect("drop");
    // The focus is on Cancel.
    await page.keyboard.press("Enter");
    await page.locator("dialog").waitFor({ state: "detached" });
    // The second entry moves into the row of the first, and its button must not drop the first again.
    for (const entry of ["message 1", "webhook 2"]) {
      await click(`Drop ${entry}`);
      await click("Drop");
      await see(`Dropped ${entry}.`);
      await buttons(`Drop ${entry}`).waitFor({ state: "detached" });
    }
    await fact("Failed", 1).waitFor();
    await click("Drop timer 3");
    cli("outbox drop courier 3 --yes");
    await click("Drop");
    await see("Nothing was done: timer 3");
  });

  it("pauses an outbox, retries an entry, and resumes", async () => {
    await click("Pause");
    await fact("State", "paused").waitFor();
    apply("courier", "mend");
    await click("Retry timer 4");
    await see("Retrying timer 4.");
    await fact("Retrying", 0).waitFor();
    assert.equal(cli("query courier log"), "");
    await inspect("paused");
    await click("Resume");
    await fact("State", "running").waitFor();
    await fact("Timers and replies", 22).waitFor();
    assert.match(cli("query courier log"), /^mended timer=4 at=\d+$/);
  });

  it("handles the large ids of a restored machine, whose outbox is paused", async () => {
    const backups = path.join(directory, "backups");
    cli(`backup ${backups}`);
    cli(`restore ${backups} --machine courier --as copy`);
    const id = apply("copy", "after 0 note large");
    assert.ok(BigInt(id) > 2n ** 32n, id);
    await open("machines/copy/outbox");
    await see("The outbox is paused");
    await click("Next");
    await click(`Drop timer ${id}`);
    const [request] = await Promise.all([page.waitForRequest("**/Outboxes/Drop"), click("Drop")]);
    assert.deepEqual(request.postDataJSON(), { machine: "copy", ids: [id] });
    await see(`Dropped timer ${id}.`);
  });

  it("shows why lanes are blocked", async () => {
    // A receiver cannot lose its majority while the sender keeps one, so obstacles are added to real answers.
    await page.route("**/Machines/Get", async (route) => {
      const json = await (await route.fetch()).json();
      json.outbox.obstacles = [{ kind: "message", target: "stock", reason: MARKUP }];
      json.outbox.blocked = "3";
      await route.fulfill({ json });
    });
    await see(`The messages to stock are blocked: ${MARKUP}`);
    await see("Other blocked lanes: 2.").finally(() => page.unrouteAll({ behavior: "wait" }));
    assert.equal(await page.locator("main img, main b").count(), 0);
  });

  it("remembers the theme and fits a phone", async () => {
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await open("");
    await page.getByLabel("Theme").selectOption("dark");
    await page.reload();
    assert.notEqual(await background(), light);
    await page.getByLabel("Theme").selectOption("system");
    const desktop = page.viewportSize();
    await page.setViewportSize({ width: 390, height: 900 });
    await see("commands", region("Load"));
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    await inspect("phone").finally(() => page.setViewportSize(desktop));
    assert.equal(width, 390);
  });

  it("shows the problems that nodes report", async () => {
    // A test cannot fill the disk, so checks are added to the real answer.
    await page.route("**/Nodes/Survey", async (route) => {
      const json = await (await route.fetch()).json();
      json.nodes[0].report.checks = [{ name: "disk", problem: "", fails: true }];
      json.nodes[1].report.checks = [{ name: "disk", problem: "the disk is full", fails: true }];
      json.nodes[2].report.checks = [{ name: "disk", problem: "the disk is nearly full", fails: false }];
      await route.fulfill({ json });
    });
    await see("beta: the disk is full");
    const states = await region("Nodes").locator(".badge").allTextContents();
    await inspect("problems").finally(() => page.unrouteAll({ behavior: "wait" }));
    assert.deepEqual(states, ["serving", "failing", "warning"]);
  });

  it("needs users under another name than localhost", async () => {
    const remote = await browser.newPage();
    await remote.goto(origin.replace("127.0.0.1", "console.test"));
    await see("serves only its own computer", remote);
    cli("auth enable", PASSWORD);
    await remote.reload();
    await see("Without TLS", remote);
    await remote.keyboard.type("root");
    await remote.keyboard.press("Tab");
    await remote.keyboard.type(`${PASSWORD}\n`);
    await see("As seen by alpha", remote);
    await remote.close();
  });

  it("logs users in, and shows each only what their roles allow", async () => {
    env.STATEHOUSE_TOKEN = cli("login root", PASSWORD);
    cli("role add readers");
    cli("role grant readers read --prefix user/");
    cli("user add ann --role readers --no-password");
    await fill("User", "root");
    await fill("Password", "a wrong one");
    await click("Log in");
    await see("password", page.getByRole("status"));
    await inspect("login");
    await fill("Or paste a token", cli("token create ann"));
    await click("Use token");
    await see("monitor the cluster");
    await row("kv").waitFor();
    assert.equal(await row("notes").count(), 0);
    await open("machines/kv/keys");
    await see("no role that grants");
    await fill("Prefix", "user/");
    await click("Show keys");
    await see("user/100");
    await click("Log out");
    await fill("User", "root");
    await fill("Password", PASSWORD);
    await click("Log in");
    await see("green", row("colour"));
  });

  it("shows only the counts of an outbox to a user who may not manage the machine", async () => {
    cli("role grant readers query --machine courier");
    const reader = await browser.newPage();
    await reader.goto(`${origin}/#/machines/courier/outbox`);
    await reader.getByLabel("Or paste a token").fill(cli("token create ann"));
    await reader.keyboard.press("Enter");
    await see("running", reader);
    for (const name of ["Failed entries", "Waiting entries"]) {
      await see("no role that grants", reader.getByRole("region", { name }));
    }
    assert.equal(await reader.locator("tbody tr").count(), 0);
    await reader.getByRole("button", { name: "Pause" }).click();
    await see("no role that grants", reader.locator("form"));
    await reader.reload();
    await see("running", reader);
    await reader.close();
  });

  it("lists users and roles", async () => {
    cli("role add guests");
    cli("role grant guests call --machine hall --function echo");
    cli("auth anonymous guests");
    await open("users");
    await see("readers", row("ann"));
    await see("read kv: from user/ to user0", region("Roles"));
    await see("call hall: echo", row("guests"));
    await see("Callers without a token have the role guests.");
    await fetch(`${origin}/v1/machines/hall/echo?text=a`);
    await see("anonymous@127.0.0.1", region("Heaviest users"));
    await inspect("users");
  });

  it("says when nodes are gone", async () => {
    nodes[2].kill("SIGKILL");
    await open("");
    await see("unreachable", row("gamma"));
    nodes[0].kill("SIGKILL");
    await see("The node does not answer");
    await inspect("gone");
  });

  it("has no script errors, asks no other host, and cannot parse text as markup", async () => {
    assert.deepEqual(faults, []);
    await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
  });
});

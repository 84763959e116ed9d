// Drives the page in headless Chromium, against real processes. RAMKEEP_BINARY names the binary. With
// SCREENSHOTS set to a directory, pictures go there.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { ratesBetween, withNewEvents } from "./changes.js";
import { dashboardAt } from "./links.js";

const { RAMKEEP_BINARY: binary, SCREENSHOTS: pictures, ...inherited } = process.env;
/** The charts fill meanwhile. */
const PICTURE_AFTER_MS = 10_000;
/** A move gives way to repairs and to clients. Without optimisation, it then takes half a minute. */
const WAIT_TIMEOUT_MS = 180_000;
const MARKUP = '<img src=x onerror="document.title=1">';

/** `up` takes fewer ports than this, from its `--port` on. */
const PORTS_OF_UP = 16;

/** Runs commands against one cluster. Its processes and its directory go when the test ends. */
function operator(t) {
  assert.ok(binary, "set RAMKEEP_BINARY");
  const env = { ...inherited };
  const data = mkdtempSync(`${tmpdir()}/ramkeep-page-`);
  const children = [];
  t.after(async () => {
    for (const child of children) child.kill();
    await Promise.all(children.map((child) => child.exited));
    rmSync(data, { recursive: true, force: true });
  });
  const launch = (program, flags) => {
    const child = spawn(program, flags, { env, stdio: ["ignore", "pipe", "ignore"] });
    children.push(Object.assign(child, { exited: once(child, "exit") }));
    return child;
  };
  const start = (...flags) => launch(binary, flags);
  /** Runs a line in a shell, as an operator does who pastes it. */
  const paste = (line) => launch("sh", ["-c", `PATH="$0:$PATH"; exec ${line}`, dirname(binary)]);
  const print = (...flags) => execFileSync(binary, flags, { env, encoding: "utf8" });
  const complaint = (...flags) => spawnSync(binary, flags, { env, encoding: "utf8" }).stderr;
  const up = async (...flags) => {
    const child = start("up", "--json", "--memory=128MiB", ...flags);
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    const nextEvent = async () => JSON.parse((await lines.next()).value);
    const members = [];
    while (members.at(-1)?.event !== "ready") members.push(await nextEvent());
    const ready = members.pop();
    env.RAMKEEP_COORDINATORS = ready.coordinators.join(",");
    const [coordinators, servers] = ["coordinator", "server"].map((role) => members.filter((it) => it.role === role));
    return { child, nextEvent, coordinators, servers, dashboard: ready.dashboard };
  };
  return { data, start, paste, print, complaint, up, run: (...flags) => JSON.parse(print(...flags, "--json")) };
}

/** Opens a dashboard. `errors` collects what the page throws, and its requests to other sites. */
async function open(t, origin) {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-background-networking"] });
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  page.setDefaultTimeout(WAIT_TIMEOUT_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("request", (request) => request.url().startsWith(origin) || errors.push(request.url()));
  const shows = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  const picture = async (name) => {
    if (!pictures) return;
    await page.waitForTimeout(PICTURE_AFTER_MS);
    await page.screenshot({ path: `${pictures}/${name}.png`, fullPage: true });
  };
  /** Shows the page as a phone does, and waits until nothing is wider than the screen. */
  const narrow = async () => {
    await page.setViewportSize({ width: 360, height: 740 });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= window.innerWidth);
  };
  await page.goto(origin);
  return { page, errors, shows, picture, narrow };
}

/** The first of `count` free ports in a row. They lie below those that the system hands out. */
async function freePorts(count) {
  const isFree = (port) => {
    const listener = createServer().listen(port, "127.0.0.1");
    return once(listener, "listening").then(() => once(listener.close(), "close"), () => false);
  };
  for (;;) {
    const first = randomInt(20_000, 30_000);
    if ((await Promise.all(Array.from({ length: count }, (_, at) => isFree(first + at)))).every(Boolean)) return first;
  }
}

test("the page follows a crash, a join, a new leader and the loss of its coordinator", async (t) => {
  const { data, start, run, complaint, up } = operator(t);
  const { coordinators, servers, dashboard } = await up("--port=0");
  assert.ok(coordinators.some((node) => dashboard === `http://${node.http}/`), dashboard);
  const { leader } = run("status");
  const follower = coordinators.find((node) => node.id !== leader);
  const origin = `http://${follower.http}/`;
  const { page, errors, shows, picture, narrow } = await open(t, origin);
  await shows("#verdict", /^Yes/);
  assert.equal(await page.locator("#servers tbody tr").count(), 4);
  await shows("#standbys", "Standby of server 1, 2, 3, 4: none: it has less data than --standby-from");

  // Without balancing a table begins spread, so the server that is killed has data.
  run("balance", "off");
  run("table", "create", "bench");
  run("balance", "on");
  start("bench", "--workload=b", "--keys=80000", "--value-size=1000", "--rate=20000", "--seconds=300");
  await shows("#tables", /bench7\d(\.\d)? MiB/);
  await shows("#rate", /^[\d.]+ k$/);
  await shows("#read-p99", /\d [µm]s/);
  await shows("#servers td.standby", /^server \d$/);
  await shows("#servers td.busy", /^[1-9]\d* %$/);
  await shows("#headroom-bytes", /^[\d.]+ MiB$/);
  await shows("#headroom-objects", /^[\d.]+ k$/);
  await shows("#headroom-memory", /^[\d.]+ MiB$/);
  await shows("#headroom-limit", run("status").headroom.limit);
  await picture("calm");

  process.kill(servers.find((node) => node.id === 2).pid, "SIGKILL");
  await shows("#activity", "Server 2 has crashed");
  await shows("#activity", "The data of server 2 was recovered");
  await picture("crashed");
  start("server", "--listen=127.0.0.1:0", "--memory=128MiB", `--data=${data}/server`);
  await shows("#activity", "Server 5 has joined");
  await shows("#activity", /Moved .* to server 5/);
  run("balance", "now");
  await shows("#verdict", /^Yes/);
  assert.deepEqual(await page.locator("#servers td:first-child").allTextContents(), ["1", "2", "3", "4", "5"]);
  await shows("#servers tbody tr", /^2127\.0\.0\.1:\d+[^–]+crashed/);
  await picture("wide");

  run("table", "create", MARKUP);
  run("put", MARKUP, "a secret key", "a secret value");
  await shows("#tables", MARKUP);
  assert.equal(await page.locator("#tables img").count(), 0);
  assert.doesNotMatch(await (await page.request.get(`${origin}cluster.json`)).text(), /secret/);
  await page.emulateMedia({ colorScheme: "dark" });
  await narrow();

  process.kill(coordinators.find((node) => node.id === leader).pid, "SIGKILL");
  await shows("#activity", "has become the leader");
  await shows("#advice", `Coordinator ${leader} does not follow`);
  await shows("#advice .remedy", "Start it, check its disk and its link, or replace it");
  await picture("narrow");
  process.kill(coordinators.find((node) => node !== follower && node.id !== leader).pid, "SIGKILL");
  const remedy = "Repair the network to them, or start them";
  await shows("#stale", remedy);
  assert.match(complaint("status", "--deadline=3s"), new RegExp(remedy));
  process.kill(follower.pid, "SIGKILL");
  await shows("#stale", /These figures are \d+ s old: the coordinator that serves this page does not answer/);
  await shows("#stale", `coordinator ${leader} (${coordinators.find((node) => node.id === leader).address})`);
  assert.equal(await page.locator("#stale a").count(), 0, "the ports of the other dashboards are unknown");
  await picture("stale");
  assert.deepEqual(errors, []);
});

test("the page's advice ends an outage of three servers, and the page outlives a restart of `up`", async (t) => {
  const { data, start, paste, print, run, up } = operator(t);
  const flags = [`--port=${await freePorts(PORTS_OF_UP)}`, `--data=${data}`];
  const first = await up(...flags);
  const { page, errors, shows, picture } = await open(t, first.dashboard);
  const read = (selector) => page.locator(selector).textContent();
  run("balance", "off");
  run("table", "create", "orders");
  run("table", "create", "unused");
  // A run at this rate only fills the table.
  const brief = ["--rate=0", "--seconds=1"];
  const bench = ["bench", "--table=orders", "--keys=200", "--value-size=100"];
  run(...bench, ...brief);
  // Each log gets several segments, so the survivor lacks some, and only the dead servers' directories have them.
  run("table", "create", "photos");
  run("bench", "--table=photos", "--keys=300", "--value-size=100000", ...brief);
  const objects = () => print("export", "orders").trim().split("\n").map((line) => JSON.parse(line));
  const contents = () => new Map(objects().map(({ key, value }) => [key, value]));
  const stored = contents();
  assert.equal(stored.size, 200);
  await shows("#verdict", /^Yes/);
  await shows("#tables", /^\s*photos[\d.]+ MiBorders[\d.]+ KiBunusedempty\s*$/);
  const size = await read("#tables tr:nth-child(2) .fill");
  await shows("#servers .data", "of 128 MiB");
  assert.match(print("status"), /master\+backup .* 128MiB /);

  const dead = first.servers.slice(1);
  for (const { pid } of dead) process.kill(pid, "SIGKILL");
  await shows("#verdict", "a recovery needs you");
  // The survivor owns a quarter of the keys. Their readers hang like the others, and keep asking it.
  const reader = start(...bench, "--workload=c", "--no-fill", "--seconds=300");
  await shows("#tables tr", new RegExp(`^ordersnot served${size}$`));
  await shows("#tables tr", /^unusednot served/);
  await shows("#unserved", /wait or fail\. Refused: \d/);
  assert.deepEqual(await Promise.all(["#rate", "#read-p99"].map(read)), ["0", "–"]);
  const names = dead.map(({ id, address }) => `server ${id} (${address}, directory ${data}/server-${id}) is down`);
  for (const name of names) await shows("#advice li:first-child .found", name);
  await shows("#safe > :last-child", "accept-loss");
  assert.doesNotMatch(await page.locator("#safe").innerText(), /accept-loss/);
  await shows("#headroom-note.risk", "No crash can be ridden out");
  await picture("outage");

  const crash = page.locator("#activity li", { hasText: "has crashed" }).first();
  await crash.selectText();
  const selected = () => page.evaluate(() => getSelection().toString());
  const copied = await selected();
  assert.match(copied, /Server \d has crashed/);

  // The operator takes the first step, and no other.
  const remedy = await read("#advice li:first-child .remedy");
  assert.match(remedy, /^For each of them: start it with its directory/);
  assert.doesNotMatch(await page.locator("#safe").innerText(), /start 1 more/);
  const status = print("status").replaceAll("`", "");
  for (const name of names) {
    assert.ok(status.includes(`${name}: ${remedy.split(": ")[1]}`), status);
    paste((await first.nextEvent()).restart);
  }
  await shows("#activity", "All data is safe again");
  reader.kill();
  await shows("#verdict", /^Yes/);
  await shows("#tables tr", new RegExp(`^orders${size}$`));
  assert.equal(await page.locator("#advice li").count(), 0);
  assert.equal(await selected(), copied);
  await picture("mended");

  run("shutdown");
  await first.child.exited;
  await shows("#stale", "does not answer");
  const second = await up(...flags);
  assert.equal(second.dashboard, first.dashboard);
  await page.locator("#stale").waitFor({ state: "hidden" });
  await shows("#servers td:first-child", String(second.servers.at(-1).id));
  await shows("#verdict", /^Yes/);
  assert.deepEqual(contents(), stored);
  assert.deepEqual(errors, []);

  const [own, ...others] = second.coordinators;
  process.kill(own.pid, "SIGKILL");
  await shows("#stale", "Try the dashboard of coordinator 2 or coordinator 3.");
  const links = await page.locator("#stale a").evaluateAll((all) => all.map((link) => link.href));
  assert.deepEqual(links, others.map(({ http }) => `http://${http}/`));
  await picture("banner");
  await page.locator("#stale a").first().click();
  await page.waitForURL(links[0]);
  await shows("#advice", "Coordinator 1 does not follow");
});

test("a loss and a new cluster stay named, and a phone finds every table", async (t) => {
  const { data, start, paste, run, up } = operator(t);
  const flags = [`--port=${await freePorts(PORTS_OF_UP)}`, "--coordinators=1", "--servers=3", "--replicas=1"];
  const first = await up(...flags);
  const { page, errors, shows, picture, narrow } = await open(t, first.dashboard);
  await narrow();
  await shows("#verdict", /^Yes/);
  run("balance", "off");
  const long = `\`${"a_long_name".repeat(22)}\`  end`;
  const names = [...Array.from({ length: 11 }, (_, at) => `table${at}`), long];
  for (const name of names) run("table", "create", name);
  await shows("#tables-title", "10 of 12 tables");
  await page.fill("#table-search", "END");
  await shows("#tables-title", /^1 of 12 tables/);
  const cell = page.locator("#tables .name");
  assert.equal(await cell.innerText(), long);
  assert.ok(await cell.evaluate((it) => it.scrollWidth <= it.clientWidth), "the name is cut off");
  await narrow();
  await picture("search");
  await page.fill("#table-search", "");
  await page.check("#all-tables input");
  await shows("#tables-title", /^Tables$/);
  assert.deepEqual(await cell.allInnerTexts(), names);

  // All servers die, so no copy of any log is left.
  for (const { pid } of first.servers) process.kill(pid, "SIGKILL");
  for (const { id } of first.servers) start("server", "--listen=127.0.0.1:0", "--memory=128MiB", `--data=${data}/${id}`);
  const commands = page.locator("#last-resort pre");
  await commands.nth(2).waitFor({ state: "attached" });
  await page.click("#last-resort summary");
  await narrow();
  await picture("last-resort");
  for (const command of await commands.allInnerTexts()) assert.deepEqual(await paste(command).exited, [0, null]);
  await shows("#activity", "The recovery of server 1 has ended without the data that is lost");
  await shows("#safe.lost", "Data was lost");
  await shows("#activity", "What the cluster holds now has all its copies");
  const claimsSafety = async () => /was recovered|safe again|^Yes/m.test(await page.locator("main").innerText());
  assert.equal(await claimsSafety(), false);
  await picture("lost");
  await page.reload();
  await shows("#safe.lost #losses", /All data of server 1 is lost.*`a_long_name.*table0/);
  await narrow();

  run("shutdown", "--discard-data");
  await first.child.exited;
  await up(...flags);
  await shows("#activity", /Cluster \w+ has replaced cluster \w+, without its data/);
  await shows("#safe.lost", "A new cluster");
  assert.equal(await claimsSafety(), false);
  await picture("new");
  await page.reload();
  await shows("#safe.lost #losses", /^This is a new cluster/);
  assert.deepEqual(errors, []);
});

test("no number of moves or joins pushes a crash out of the events", () => {
  const up = (id) => ({ id, state: "up" });
  const calm = { level: "good", leader: 1, losses: [], recovered: [], adoptions: [], moves: [] };
  let before = { ...calm, servers: [up(1), up(2)] };
  let events = [];
  const change = (fields) => {
    const after = { ...before, ...fields };
    [events, before] = [withNewEvents(events, before, after), after];
  };
  change({ servers: [up(1)] });
  for (let id = 3; id < 100; id++) {
    const move = { id, from: 1, to: id, bytes: 9, closed: true, why: null };
    change({ servers: [...before.servers, up(id)], moves: [move] });
  }
  assert.equal(events[0].text, "Moved 9 B from server 1 to server 99");
  assert.equal(events.at(-1).text, "Server 2 has crashed or stopped");
  assert.ok(events.length < 20, `${events.length} events`);
});

test("the quick refusals of a full master do not hide its slow writes", () => {
  const answer = (at_ms, writes, refused) => {
    const latencies = [[0, 0, 0], [refused, writes, 0]];
    const traffic = { serves: true, reads: 0, writes, refused, latencies, timed_refusals: [0, refused] };
    return { at_ms, bounds_us: [10, 1_010], servers: [{ id: 1, traffic }] };
  };
  const { writes, refused, latencies } = ratesBetween(answer(0, 7, 9), answer(1_000, 17, 5_009));
  assert.deepEqual([writes, refused, latencies], [10, 5_000, [null, null, 510, 1_000]]);
});

test("a page links to another machine unless it has come through a tunnel", () => {
  const cluster = { coordinators: [{ id: 1, address: "one.test:7100" }], served_by: 1, has_fixed_port: true };
  const link = (address, page) => dashboardAt(cluster, address, new URL(page));
  assert.equal(link("two.test:7101", "https://one.test:7180/"), "https://two.test:7181/");
  assert.equal(link("two.test:7100", "http://localhost:7180/"), null);
  assert.equal(link("unix:/run/two", "http://one.test:7180/"), null);
});

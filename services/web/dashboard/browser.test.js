// Drives the page in headless Chromium, against real processes. RAMKEEP_BINARY names the binary. With
// SCREENSHOTS set to a directory, pictures go there.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { chromium } from "playwright-core";

const { RAMKEEP_BINARY: binary, SCREENSHOTS: pictures, ...inherited } = process.env;
/** The charts fill meanwhile. */
const PICTURE_AFTER_MS = 10_000;
/** A move gives way to repairs and to clients. Without optimisation, it then takes half a minute. */
const WAIT_TIMEOUT_MS = 180_000;
const MARKUP = '<img src=x onerror="document.title=1">';

test("the page follows a crash, a join, a new leader and the loss of its coordinator", async (t) => {
  assert.ok(binary, "set RAMKEEP_BINARY");
  const env = { ...inherited };
  const start = (...flags) => {
    const child = spawn(binary, flags, { env, stdio: ["ignore", "pipe", "ignore"] });
    t.after(() => child.kill());
    return child;
  };
  const run = (...flags) => JSON.parse(execFileSync(binary, [...flags, "--json"], { env }));

  const members = [];
  for await (const line of createInterface(start("up", "--json", "--port=0", "--memory=128MiB").stdout)) {
    members.push(JSON.parse(line));
    if (members.at(-1).event === "ready") break;
  }
  const ready = members.pop();
  env.RAMKEEP_COORDINATORS = ready.coordinators.join(",");
  const coordinators = members.filter((node) => node.role === "coordinator");
  assert.ok(coordinators.some((node) => ready.dashboard === `http://${node.http}/`), ready.dashboard);
  const { leader } = run("status");
  const follower = coordinators.find((node) => node.id !== leader);

  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-background-networking"] });
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  page.setDefaultTimeout(WAIT_TIMEOUT_MS);
  const [errors, origin] = [[], `http://${follower.http}/`];
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("request", (request) => request.url().startsWith(origin) || errors.push(request.url()));
  const shows = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  const picture = async (name) => {
    if (!pictures) return;
    await page.waitForTimeout(PICTURE_AFTER_MS);
    await page.screenshot({ path: `${pictures}/${name}.png`, fullPage: true });
  };
  await page.goto(origin);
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
  await picture("calm");

  process.kill(members.find((node) => node.role === "server" && node.id === 2).pid, "SIGKILL");
  await shows("#activity", "Server 2 has crashed");
  await shows("#activity", "The data of server 2 was recovered");
  await picture("crashed");
  const data = mkdtempSync(`${tmpdir()}/ramkeep-page-`);
  start("server", "--listen=127.0.0.1:0", "--memory=128MiB", `--data=${data}`);
  t.after(() => rmSync(data, { recursive: true, force: true, maxRetries: 10 }));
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
  await page.setViewportSize({ width: 360, height: 740 });
  await page.waitForFunction(() => document.documentElement.scrollWidth <= window.innerWidth);

  process.kill(coordinators.find((node) => node.id === leader).pid, "SIGKILL");
  await shows("#activity", "has become the leader");
  await shows("#reasons", `Coordinator ${leader} does not follow`);
  await picture("narrow");
  process.kill(follower.pid, "SIGKILL");
  await shows("#stale", /These figures are \d+ s old: the coordinator that serves this page does not answer/);
  await picture("stale");
  assert.deepEqual(errors, []);
});

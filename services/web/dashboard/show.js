// Writes the cluster's figures into the page. All text goes in as text.

/** @import { Cluster, Entry, Rates, Server } from "./types.js" */
import { count, duration, size } from "./format.js";

/** A master is shown as nearly full above this share of its capacity. */
const NEARLY_FULL = 0.85;

/** @param {string} selector */
export function find(selector) {
  const found = document.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page lacks ${selector}`);
  return found;
}

/**
 * @param {string} tag
 * @param {string} className
 * @param {...(Node | string)} children
 */
function make(tag, className, ...children) {
  const element = Object.assign(document.createElement(tag), { className });
  element.append(...children);
  return element;
}

/**
 * Leaves the same text alone, so that it stays selected and is not read aloud again.
 * @param {string} selector
 * @param {string} text
 */
export function write(selector, text) {
  if (find(selector).textContent !== text) find(selector).textContent = text;
}

/**
 * @param {number} share
 * @param {string} text
 * @param {string} level
 */
function fill(share, text, level = "") {
  const bar = make("div", level);
  bar.style.width = `${100 * share}%`;
  return make("div", "fill", make("div", "bar", bar), make("span", "", text));
}

/**
 * @param {Server} server
 * @param {number | null} rate
 */
function serverRow({ id, address, domain, state, level, memory, replicas, failover }, rate) {
  const share = memory ? memory.live / Math.max(memory.capacity, 1) : 0;
  const text = memory && `${size(memory.live)} of ${size(memory.capacity)}`;
  const standby = failover && (failover.standby === null ? "none" : `server ${failover.standby}`);
  return make(
    "tr",
    "",
    make("td", "", String(id)),
    make("td", "more dim", address),
    make("td", "most dim", domain ?? "–"),
    make("td", `state ${level}`, state),
    make("td", "data", text ? fill(share, text, share > NEARLY_FULL ? "risk" : "") : "–"),
    make("td", "more number", count(memory?.objects ?? null)),
    make("td", "most number", count(replicas)),
    Object.assign(make("td", "more standby", standby ?? "–"), { title: failover?.text ?? "" }),
    make("td", "more number", duration(failover?.outage_us ?? null)),
    make("td", "number", count(rate)),
  );
}

/**
 * Says why masters have no ready standby. Those with the same reason share a line.
 * @param {Cluster} cluster
 */
function showStandbys({ servers }) {
  /** @type {Map<string, number[]>} */
  const byReason = new Map();
  for (const { id, failover } of servers) {
    if (failover?.standby === null) byReason.set(failover.text, [...(byReason.get(failover.text) ?? []), id]);
  }
  const lines = [...byReason].map(([text, ids]) => make("li", "", `Standby of server ${ids.join(", ")}: ${text}`));
  find("#standbys").replaceChildren(...lines);
}

/** @param {Cluster} cluster */
function showTables({ tables, table_count }) {
  const hasMore = tables.length > 0 && table_count > tables.length;
  write("#tables-title", hasMore ? `The largest of ${table_count.toLocaleString("en")} tables` : "Tables");
  const rows = tables.map(({ name, bytes }) => {
    const cell = Object.assign(make("td", "name", name), { title: name });
    return make("tr", "", cell, make("td", "", fill(bytes / tables[0].bytes, size(bytes))));
  });
  const none = make("tr", "", make("td", "dim", table_count > 0 ? "No table has objects." : "There is no table."));
  find("#tables tbody").replaceChildren(...(rows.length > 0 ? rows : [none]));
}

/**
 * @param {Cluster} cluster
 * @param {Entry[]} events
 */
function showActivity({ recoveries, adoptions, moves, obstacle, work_left }, events) {
  /** @type {Entry[]} */
  const entries = work_left.map(({ what, text }) => ({ when: what, text, level: "risk" }));
  for (const { master, phase, stuck } of recoveries) {
    entries.push({ when: stuck ? "stuck" : "recovering", text: `Server ${master}: ${phase}`, level: "down" });
  }
  for (const { text, waits } of adoptions) {
    const sentence = text[0].toUpperCase() + text.slice(1) + (waits === null ? "" : `; ${waits}`);
    entries.push({ when: waits === null ? "copying" : "waiting", text: sentence, level: "risk" });
  }
  for (const { from, to, bytes } of moves.filter((move) => !move.closed)) {
    entries.push({ when: "moving", text: `From server ${from} to server ${to}: ${size(bytes)} so far`, level: "good" });
  }
  if (obstacle !== null) entries.push({ when: "waiting", text: `Moves wait: ${obstacle}`, level: "risk" });
  const items = [...entries, ...events].map(({ when, text, level }) => {
    return make("li", level ?? "", make("span", "", when), make("span", "", text));
  });
  find("#activity").replaceChildren(...(items.length > 0 ? items : ["Nothing since this page was opened."]));
}

/**
 * @param {Cluster} cluster
 * @param {Rates | null} rates
 * @param {Entry[]} events The newest first.
 */
export function show(cluster, rates, events) {
  write("#about", `cluster ${cluster.cluster.slice(0, 8)} · coordinator ${cluster.leader} leads`);
  find("#safe").className = `answer ${cluster.level}`;
  write("#verdict", cluster.verdict);
  find("#reasons").replaceChildren(...cluster.reasons.map((text) => make("li", "", text)));
  write("#rate", count(rates && rates.reads + rates.writes));
  write("#read-p99", duration(rates?.latencies[1] ?? null));
  write("#write-p99", duration(rates?.latencies[3] ?? null));
  const rows = cluster.servers.map((server) => serverRow(server, rates?.byServer.get(server.id) ?? null));
  find("#servers tbody").replaceChildren(...rows);
  const coordinators = cluster.coordinators.map(({ id, state }) => `${id}\u00a0${state}`);
  write("#coordinators", `Coordinators: ${coordinators.join(" · ")}`);
  showStandbys(cluster);
  showActivity(cluster, events);
  showTables(cluster);
}

// Writes the cluster's figures into the page.

/** @import { Advice, Cluster, Entry, Rates, Server, Step } from "./types.js" */
import { fill, find, keyed, make, write } from "./dom.js";
import { count, duration, sentence, size } from "./format.js";
import { showTables } from "./tables.js";

/** Of the findings that share a remedy, the page names this many. As many dead servers are listed. */
const MAX_FINDINGS = 16;

/**
 * Formats the commands in a text, which stand between backticks.
 * @param {string} text
 */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 === 1 ? make("code", "", part) : part));

/**
 * A table's name or a path can have a backtick, so a step's text gets no format.
 * @param {Step} step
 */
function stepItem({ text, commands }) {
  const lines = commands.map((command) => keyed(command, make("pre", "", make("code", "", command))));
  return make("div", "step", make("p", "", text), ...lines);
}

/** @param {Advice} advice */
function adviceItem({ findings, remedy, steps }) {
  const more = findings.length > MAX_FINDINGS ? [`and ${findings.length - MAX_FINDINGS} more`] : [];
  const found = [...findings.slice(0, MAX_FINDINGS).map(sentence), ...more].join("\n");
  const item = make("li", "", make("p", "found", ...withCode(found)));
  if (remedy !== null) item.append(make("p", "remedy", ...withCode(sentence(remedy))));
  item.append(...steps.map(stepItem));
  return keyed(remedy ?? found, item);
}

/** @param {Cluster} cluster */
function showSafety({ level, verdict, losses, reasons, advice, last_resort }) {
  find("#safe").className = `answer ${level}`;
  write("#verdict", verdict);
  write("#losses", ...losses.map(({ text }) => keyed(text, make("li", "", text))));
  write("#reasons", ...reasons.map((text) => make("li", "", text)));
  write("#advice", ...advice.filter(({ is_effect }) => !is_effect).map(adviceItem));
  const effects = advice.filter(({ is_effect }) => is_effect);
  write("#effects ul", ...effects.map(adviceItem));
  find("#effects").hidden = effects.length === 0;
  write("#last-resort div", ...last_resort.map(stepItem));
  find("#last-resort").hidden = last_resort.length === 0;
}

/**
 * @param {Server} server
 * @param {number | null} rate
 */
function serverRow({ id, address, domain, state, level, memory, replicas, failover, busy_percent }, rate) {
  const share = memory ? memory.live / Math.max(memory.limit, 1) : 0;
  const text = memory && `${size(memory.live)} of ${size(memory.limit)}`;
  const standby = failover && (failover.standby === null ? "none" : `server ${failover.standby}`);
  return make(
    "tr",
    "",
    make("td", "", String(id)),
    make("td", "more dim", address),
    make("td", "most dim", domain ?? "–"),
    make("td", `state ${level}`, state),
    make("td", "data", memory && text ? fill(share, text, memory.is_nearly_full ? "risk" : "") : "–"),
    make("td", "more number", count(memory?.objects ?? null)),
    make("td", "most number", count(replicas)),
    Object.assign(make("td", "more standby", standby ?? "–"), { title: failover?.text ?? "" }),
    make("td", "more number", duration(failover?.outage_us ?? null)),
    make("td", "more number busy", busy_percent === null ? "–" : `${busy_percent} %`),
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
  write("#standbys", ...lines);
}

/**
 * @param {Cluster} cluster
 * @param {Rates | null} rates
 */
function showSpeed({ tables }, rates) {
  write("#rate", count(rates && rates.reads + rates.writes));
  write("#read-p99", duration(rates?.latencies[1] ?? null));
  write("#write-p99", duration(rates?.latencies[3] ?? null));
  const waiting = tables.unserved > 0 ? "Requests for unserved data wait or fail. " : "";
  const refused = rates && rates.refused > 0 ? `Refused: ${count(Math.ceil(rates.refused))} a second.` : "";
  write("#unserved", waiting, refused);
}

/** @param {Cluster} cluster */
function showHeadroom({ headroom: { bytes, objects, memory, limit, note, is_at_risk } }) {
  write("#headroom-bytes", bytes === null ? "–" : size(bytes));
  write("#headroom-objects", count(objects));
  write("#headroom-memory", memory === null ? "–" : size(memory));
  write("#headroom-limit", limit ?? "–");
  write("#headroom-note", ...withCode(note));
  find("#headroom-note").className = is_at_risk ? "state risk" : "dim";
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
    const all = sentence(waits === null ? text : `${text}; ${waits}`);
    entries.push({ when: waits === null ? "copying" : "waiting", text: all, level: "risk" });
  }
  for (const { from, to, bytes } of moves.filter((move) => !move.closed)) {
    entries.push({ when: "moving", text: `From server ${from} to server ${to}: ${size(bytes)} so far`, level: "good" });
  }
  if (obstacle !== null) entries.push({ when: "waiting", text: `Moves wait: ${obstacle}`, level: "risk" });
  // A loss counts as a crash, and its text has the names of tables.
  const item = (/** @type {Entry} */ { when, text, level, kind }) =>
    make("li", level ?? "", make("span", "", when), make("span", "", ...(kind === "crash" ? [text] : withCode(text))));
  const items = [...entries.map(item), ...events.map((event) => keyed(event.when + event.text, item(event)))];
  write("#activity", ...(items.length > 0 ? items : ["Nothing since this page was opened."]));
}

/**
 * @param {Cluster} cluster
 * @param {Rates | null} rates
 * @param {Entry[]} events The newest first.
 */
export function show(cluster, rates, events) {
  write("#about", `cluster ${cluster.cluster.slice(0, 8)} · coordinator ${cluster.leader} leads`);
  showSafety(cluster);
  showSpeed(cluster, rates);
  showHeadroom(cluster);
  const row = (/** @type {Server} */ server) => serverRow(server, rates?.byServer.get(server.id) ?? null);
  write("#servers tbody", ...cluster.servers.map((server) => keyed(server.id, row(server))));
  const coordinators = cluster.coordinators.map(({ id, state }) => `${id}\u00a0${state}`);
  write("#coordinators", `Coordinators: ${coordinators.join(" · ")}`);
  showStandbys(cluster);
  showActivity(cluster, events);
  showTables(cluster);
}

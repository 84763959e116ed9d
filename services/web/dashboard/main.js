// Asks for the cluster's figures once a second, and says when they are old.

/** @import { Cluster, Entry } from "./types.js" */
import { ratesBetween, withNewEvents } from "./changes.js";
import { makeCharts } from "./charts.js";
import { find, keyed, make, write } from "./dom.js";
import { dashboardAt } from "./links.js";
import { withReplacement } from "./replaced.js";
import { show } from "./show.js";
import { needsAllTables } from "./tables.js";

const POLL_INTERVAL_MS = 1_000;
const FETCH_TIMEOUT_MS = 3_000;
/** Figures count as old this long after they last changed. A large cluster is asked less often. */
const STALE_AFTER_MS = 3_000;
const STALE_AFTER_MS_PER_SERVER = 15;

const addToCharts = makeCharts(find("#throughput"), find("#latency"));
/** @type {Cluster | null} */
let last = null;
/** @type {Entry[]} */
let events = [];
let [measuredAt, failure] = [Date.now(), ""];

/** @returns {Promise<Cluster>} */
async function ask() {
  const path = needsAllTables() ? "all-tables.json" : "cluster.json";
  const response = await fetch(path, { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) }).catch(() => {
    throw new Error("the coordinator that serves this page does not answer; start it, or check the network to it");
  });
  if (!response.ok) throw new Error((await response.text()).trim());
  return withReplacement(await response.json());
}

/** @param {Cluster} cluster */
function take(cluster) {
  const before = last?.cluster === cluster.cluster ? last : null;
  if (before?.at_ms === cluster.at_ms) return;
  // An average over an outage would hide it.
  const rates = before && !failure && cluster.at_ms > before.at_ms ? ratesBetween(before, cluster) : null;
  events = last ? withNewEvents(events, last, cluster) : [];
  [last, measuredAt] = [cluster, Date.now() - cluster.age_ms];
  addToCharts(rates);
  show(cluster, rates, events);
}

/**
 * Names the other coordinators, with links to their dashboards where these are known.
 * @param {Cluster} cluster
 */
function otherCoordinators(cluster) {
  const others = cluster.coordinators.filter(({ id }) => id !== cluster.served_by);
  const names = others.flatMap(({ id, address }, at) => {
    const href = dashboardAt(cluster, address, new URL(location.href));
    const link = href && keyed(id, Object.assign(make("a", "", `coordinator ${id}`), { href }));
    return [at === 0 ? " Try the dashboard of " : " or ", link || `coordinator ${id} (${address})`];
  });
  return names.length > 0 ? [...names, "."] : [];
}

function showAge() {
  const age = Date.now() - measuredAt;
  const isOld = last ? age > STALE_AFTER_MS + STALE_AFTER_MS_PER_SERVER * last.servers.length : failure !== "";
  const what = last ? `These figures are ${Math.round(age / 1_000)} s old` : "There are no figures";
  const banner = [what, `: ${failure || "waiting for an answer"}.`, ...(last ? otherCoordinators(last) : [])];
  write("#stale", ...(isOld ? banner : []));
  find("#stale").hidden = !isOld;
  document.body.classList.toggle("stale", isOld);
  document.title = `${isOld ? "Unknown" : (last?.verdict ?? "Asking")} · Ramkeep`;
}

async function refresh() {
  try {
    take(await ask());
    failure = "";
  } catch (error) {
    failure = error instanceof Error ? error.message : String(error);
    addToCharts(null);
  }
  showAge();
  setTimeout(refresh, POLL_INTERVAL_MS);
}

setInterval(showAge, POLL_INTERVAL_MS);
refresh();

// What has happened between two answers of the cluster.

/** @import { Cluster, Entry, Rates } from "./types.js" */
import { clock, duration, sentence, size } from "./format.js";

/** The events of each kind that the page keeps. Each kind has its own limit, so that no other pushes a crash out. */
const MAX_EVENTS = { crash: 64, change: 12, move: 3 };

/**
 * The time below which a share of the operations lies, interpolated within its bucket.
 * @param {number[]} buckets
 * @param {number[]} bounds
 * @param {number} share
 */
function quantile(buckets, bounds, share) {
  let left = share * buckets.reduce((sum, count) => sum + count, 0);
  for (const [at, count] of buckets.entries()) {
    if (count > 0 && left <= count) {
      const [low, high] = [bounds[at - 1] ?? 1, bounds[Math.min(at, bounds.length - 1)]];
      return low + ((high - low) * left) / count;
    }
    left -= count;
  }
  return null;
}

/**
 * Removes refused operations from a histogram. A refusal does no work and waits for no backup, so these are its
 * quickest operations.
 * @param {number[]} buckets
 * @param {number} refusals
 */
function withoutRefusals(buckets, refusals) {
  return buckets.map((count) => {
    const removed = Math.min(count, refusals);
    refusals -= removed;
    return count - removed;
  });
}

/**
 * A server counts only if it is in both answers.
 * @param {Cluster} before
 * @param {Cluster} after
 * @returns {Rates}
 */
export function ratesBetween(before, after) {
  const seconds = (after.at_ms - before.at_ms) / 1_000;
  const earlier = new Map(before.servers.map((server) => [server.id, server.traffic]));
  const sums = { reads: 0, writes: 0, refused: 0 };
  const buckets = [0, 1].map(() => [0, ...after.bounds_us.map(() => 0)]);
  const byServer = new Map();
  for (const { id, traffic } of after.servers) {
    const old = earlier.get(id);
    if (!old || !traffic) continue;
    const rate = (/** @type {keyof typeof sums} */ kind) => (traffic[kind] - old[kind]) / seconds;
    sums.refused += rate("refused");
    // A master without a lease runs and counts a read, and only then finds that it must not answer.
    if (!traffic.serves) {
      sums.refused += rate("reads") + rate("writes");
      byServer.set(id, 0);
      continue;
    }
    if (!old.serves) continue;
    sums.reads += rate("reads");
    sums.writes += rate("writes");
    byServer.set(id, rate("reads") + rate("writes"));
    for (const [kind, sum] of buckets.entries()) {
      const timed = traffic.latencies[kind].map((count, at) => count - old.latencies[kind][at]);
      const refusals = traffic.timed_refusals[kind] - old.timed_refusals[kind];
      withoutRefusals(timed, refusals).forEach((count, at) => (sum[at] += count));
    }
  }
  const latencies = buckets.flatMap((kind) => [0.5, 0.99].map((share) => quantile(kind, after.bounds_us, share)));
  return { ...sums, latencies, byServer };
}

/**
 * @param {Cluster} before
 * @param {Cluster} after
 * @returns {Omit<Entry, "when">[]}
 */
function eventsBetween(before, after) {
  /** @type {Omit<Entry, "when">[]} */
  const events = [];
  const live = (/** @type {Cluster} */ cluster) => cluster.servers.filter((server) => server.state !== "crashed");
  const [lived, lives] = [before, after].map((cluster) => new Set(live(cluster).map((server) => server.id)));
  if (before.leader !== after.leader) {
    events.push({ text: `Coordinator ${after.leader} has become the leader`, level: "risk" });
  }
  for (const { id, state } of live(before).filter(({ id }) => !lives.has(id))) {
    if (state === "drained") events.push({ text: `Server ${id} has left` });
    else events.push({ text: `Server ${id} has crashed or stopped`, level: "down", kind: "crash" });
  }
  for (const { text } of after.losses.toReversed()) {
    if (before.losses.every((loss) => loss.text !== text)) events.push({ text, level: "down", kind: "crash" });
  }
  for (const { master, took_us } of after.recovered) {
    if (before.recovered.some((recovery) => recovery.master === master)) continue;
    if (after.losses.some((loss) => loss.master === master)) {
      events.push({ text: `The recovery of server ${master} has ended without the data that is lost`, level: "down" });
    } else {
      events.push({ text: `The data of server ${master} was recovered in ${duration(took_us)}`, level: "good" });
    }
  }
  for (const { master } of before.adoptions) {
    if (after.adoptions.some((adoption) => adoption.master === master)) continue;
    events.push({ text: `The data of server ${master} is copied into a living master's log`, level: "good" });
  }
  for (const { id } of live(after).filter(({ id }) => !lived.has(id))) {
    events.push({ text: `Server ${id} has joined`, level: "good" });
  }
  for (const { id, from, to, bytes, why } of after.moves.filter((move) => move.closed)) {
    if (before.moves.some((move) => move.id === id && move.closed)) continue;
    const way = `from server ${from} to server ${to}`;
    if (why === null) events.push({ text: `Moved ${size(bytes)} ${way}`, kind: "move" });
    else events.push({ text: `A move ${way} was aborted: ${why}`, level: "risk", kind: "move" });
  }
  // A crash and its repair can both fall between two answers.
  const hasCrash = events.some(({ kind }) => kind === "crash");
  return [...events, ...changeOfLevel(before, after, hasCrash)];
}

/**
 * After a loss, no event speaks of all data, and none is green.
 * @param {Cluster} before
 * @param {Cluster} after
 * @param {boolean} hasCrash
 * @returns {Omit<Entry, "when">[]}
 */
function changeOfLevel(before, after, hasCrash) {
  const [wasCalm, isCalm] = [before, after].map(({ level }) => level === "good" || level === "lost");
  const hasLoss = after.losses.length > 0;
  if (isCalm) {
    const text = hasLoss ? "What the cluster holds now has all its copies" : "All data is safe again";
    return wasCalm && !hasCrash ? [] : [{ text, level: after.level }];
  }
  if (wasCalm && !hasCrash) return [{ text: sentence(after.advice[0]?.findings[0] ?? after.verdict), level: after.level }];
  if (before.level !== "down" || after.level !== "risk") return [];
  return [{ text: hasLoss ? "What the cluster holds now is served" : "All data is served again" }];
}

/**
 * Adds what has happened between two answers to the events. The events of another cluster go.
 * @param {Entry[]} events The newest first.
 * @param {Cluster} before
 * @param {Cluster} after
 * @returns {Entry[]}
 */
export function withNewEvents(events, before, after) {
  const when = clock(new Date());
  if (before.cluster !== after.cluster) {
    const [old, next] = [before, after].map(({ cluster }) => cluster.slice(0, 8));
    return [{ when, text: `Cluster ${next} has replaced cluster ${old}, without its data`, level: "down", kind: "crash" }];
  }
  const latest = eventsBetween(before, after).map((event) => ({ ...event, when }));
  const room = { ...MAX_EVENTS };
  return [...latest.reverse(), ...events].filter(({ kind = "change" }) => room[kind]-- > 0);
}

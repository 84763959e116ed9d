// Notices that another cluster answers at this page's address, as after a restart of `ramkeep up` without `--data`.

/** @import { Cluster } from "./types.js" */

const FIRST_CLUSTER_KEY = "first cluster";

/** @type {string | null} */
let first = null;

/**
 * The id of the first cluster that this tab has shown. The tab's storage keeps it over a reload.
 * @param {string} current
 */
function firstCluster(current) {
  try {
    first ??= sessionStorage.getItem(FIRST_CLUSTER_KEY) ?? current;
    sessionStorage.setItem(FIRST_CLUSTER_KEY, first);
  } catch {
    // The browser forbids storage, so the id lasts only until a reload.
    first ??= current;
  }
  return first;
}

/**
 * Adds the data of an earlier cluster to the losses. The new cluster cannot know of that data.
 * @param {Cluster} cluster
 * @returns {Cluster}
 */
export function withReplacement(cluster) {
  const earlier = firstCluster(cluster.cluster);
  if (earlier === cluster.cluster) return cluster;
  const text = `This is a new cluster. It has none of the data of cluster ${earlier.slice(0, 8)}, which ran here earlier.`;
  const losses = [...cluster.losses, { master: null, text }];
  if (cluster.level !== "good") return { ...cluster, losses };
  return { ...cluster, losses, level: "lost", verdict: "A new cluster, without the earlier data" };
}

// Finds the dashboards of the other coordinators.

/** @import { Cluster } from "./types.js" */

/** @param {string} address */
function split(address) {
  const [, host, port] = /^([\w.-]+|\[[\da-f:.]+\]):(\d+)$/i.exec(address) ?? [];
  return host && !address.startsWith("unix:") ? { host, port: Number(port) } : null;
}

/** @param {string} host */
const isLoopback = (host) => /^(localhost|127(\.\d+){3}|\[::1\])$/.test(host);

/**
 * The URL of another coordinator's dashboard, if it can be derived.
 *
 * Coordinators do not know each other's `--http`. So this assumes that each dashboard is equally far from the port
 * of its coordinator. If the coordinator at 10.0.0.1:7100 serves this page on port 7180, then the one at
 * 10.0.0.2:7101 serves it on port 7181.
 * @param {Cluster} cluster
 * @param {string} address Where the other coordinator listens.
 * @param {URL} page The URL of this page.
 */
export function dashboardAt({ coordinators, served_by, has_fixed_port }, address, page) {
  const own = split(coordinators.find(({ id }) => id === served_by)?.address ?? "");
  const other = split(address);
  if (!own || !other || !has_fixed_port) return null;
  const host = other.host === own.host ? page.hostname : other.host;
  // The page comes through a tunnel or a published port, which says nothing about other machines.
  if (isLoopback(page.hostname) && !isLoopback(host)) return null;
  const port = Number(page.port || (page.protocol === "https:" ? 443 : 80)) + other.port - own.port;
  return URL.parse(`${page.protocol}//${host}:${port}/`)?.href ?? null;
}

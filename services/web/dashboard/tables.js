// Lists the cluster's tables, and searches them.

/** @import { Cluster, Table } from "./types.js" */
import { fill, find, keyed, make, write } from "./dom.js";
import { size } from "./format.js";

/** A cluster can have 16,384 tables, and a phone cannot update so many rows each second. */
const MAX_ROWS = 500;

const search = /** @type {HTMLInputElement} */ (find("#table-search"));
const listsAll = /** @type {HTMLInputElement} */ (find("#all-tables input"));
/** @type {Cluster["tables"]} */
let tables = { count: 0, unserved: 0, listed: [] };

/** Whether the page needs every table. It otherwise gets only the first few. */
export const needsAllTables = () => search.value !== "" || listsAll.checked;

/**
 * @param {Table} table
 * @param {number} largest The bytes of the largest table.
 */
function tableRow({ name, bytes, tablets, unserved }, largest) {
  const service = unserved === tablets ? "not served" : `${unserved} of ${tablets} tablets not served`;
  const text = bytes === null ? "size unknown" : bytes === 0 ? "empty" : size(bytes);
  const cell = make("td", "name", name);
  const bar = make("td", "", fill((bytes ?? 0) / largest, text, unserved > 0 ? "down" : ""));
  if (unserved > 0) cell.append(make("p", "state down", service));
  return keyed(name, make("tr", "", cell, bar));
}

/** The tables whose names have the searched text. An exact name comes first, so that `MAX_ROWS` never hides it. */
function matches() {
  const wanted = search.value.toLowerCase();
  const found = tables.listed.filter(({ name }) => name.toLowerCase().includes(wanted));
  return found.sort((one, other) => Number(other.name === search.value) - Number(one.name === search.value));
}

/** @param {number} found How many tables match. */
function note(found) {
  if (tables.count === 0) return "There is no table.";
  if (needsAllTables() && tables.listed.length < tables.count) return "Asking for the other tables…";
  if (found > MAX_ROWS) return "Search to find the other tables.";
  return found === 0 ? "No table has that in its name." : "";
}

function render() {
  const { count, unserved, listed } = tables;
  const found = matches();
  const shown = found.slice(0, MAX_ROWS);
  const title = count > shown.length ? `${shown.length} of ${count.toLocaleString("en")} tables` : "Tables";
  write("#tables-title", unserved > 0 ? `${title} · ${unserved.toLocaleString("en")} not fully served` : title);
  const largest = Math.max(1, ...listed.map(({ bytes }) => bytes ?? 0));
  write("#tables tbody", ...shown.map((table) => tableRow(table, largest)));
  write("#tables-note", note(found.length));
  find("#table-choice").hidden = count === listed.length && !needsAllTables();
}

/** @param {Cluster} cluster */
export function showTables(cluster) {
  tables = cluster.tables;
  render();
}

find("#table-choice").addEventListener("input", render);

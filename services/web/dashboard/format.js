// Numbers and texts for people.

/** @param {number} value */
const digits = (value) => String(Number(value.toPrecision(3)));

/** @param {number | null} value */
export function count(value) {
  if (value === null) return "–";
  if (value >= 999_500_000) return `${digits(value / 1e9)} G`;
  if (value >= 999_500) return `${digits(value / 1e6)} M`;
  return value >= 1_000 ? `${digits(value / 1e3)} k` : String(Math.round(value));
}

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${digits(bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {number | null} micros */
export function duration(micros) {
  if (micros === null) return "–";
  const [value, unit] = micros >= 1e6 ? [micros / 1e6, "s"] : micros >= 1e3 ? [micros / 1e3, "ms"] : [micros, "µs"];
  return `${Number(value.toPrecision(2))} ${unit}`;
}

/** @param {Date} date */
export const clock = (date) => date.toLocaleTimeString([], { hour12: false });

/** @param {string} text */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

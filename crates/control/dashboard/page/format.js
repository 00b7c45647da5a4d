// Human-readable numbers and times.

const formats = { short: new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }), whole: new Intl.NumberFormat("en") };

export const number = (value) => formats.short.format(value);
export const whole = (value) => formats.whole.format(Math.round(value));
export const count = (value, noun) => `${whole(value)} ${noun}${value === 1 ? "" : "s"}`;
export const cores = (value) => (value >= 1 ? `${number(value)} CPU` : `${number(Math.round(value * 1e4) / 10)} mCPU`);
export const rate = (value) => `${number(value)}/s`;
export const revision = (hash) => hash?.slice(0, 10) ?? "";
export const commit = (id) => id.slice(0, 8);
export const volumeOwner = ({ shared, service, index }) => `${shared ? "shared:" : ""}${service}${index == null ? "" : `/${index}`}`;

/** Formats a ratio from 0 to 1. Near 100 % it is truncated instead of rounded, so that 99.9999 % does not look perfect. */
export const percent = (share) => `${share > 0.99 ? Math.floor(share * 1e5 + 1e-6) / 1e3 : number(share * 100)}%`;

export function bytes(value) {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 5);
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function seconds(value) {
  if (value === 0) return "0";
  const [size, unit] = [[172800, "d", 86400], [7200, "h", 3600], [120, "min", 60], [1, "s", 1], [1e-3, "ms", 1e-3], [0, "µs", 1e-6]]
    .filter(([from]) => value >= from).map(([, name, length]) => [length, name])[0] ?? [1, "s"];
  return `${number(value / size)} ${unit}`;
}

const UNITS = { ms: 1e-3, s: 1, m: 60, h: 3600, d: 86400 };

/** Reads a duration of the API, such as "720h", as seconds. */
export const duration = (text) => [...text.matchAll(/([\d.]+)(ms|[smhd])/g)].reduce((sum, [, value, unit]) => sum + value * UNITS[unit], 0);

export const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
const calendar = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" }).format;

/** Writes a time in milliseconds since 1970, with its date unless it is within half a day. */
export const time = (millis) => (Math.abs(Date.now() - millis) < 43_200_000 ? clock : calendar)(millis);

export const date = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" }).format;
export const ago = (millis) => `${seconds(Math.max(Math.round((Date.now() - millis) / 1000), 1))} ago`;

/** Format numbers and times for display. Pure: the current time is an argument. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** 1536 is "1.5 KiB". */
export function bytes(count: number): string {
  let value = count;
  let unit = 0;
  while (Math.abs(value) >= 1023.95 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${short(value)} ${UNITS[unit]}`;
}

/** MiB as the API counts memory and disks. */
export const mebibytes = (count: number): string => bytes(count * 1024 * 1024);

/** 2500 is "2.5 GHz". */
export function megahertz(count: number): string {
  return Math.abs(count) < 1000 ? `${short(count)} MHz` : `${short(count / 1000)} GHz`;
}

/** Format part of a total in GHz-hours or GiB-hours, in a unit that suits the total: "3.4 of 4.6 MHz-minutes". */
export function resourceTime(part: number, total: number, unit: "GHz" | "GiB"): string {
  const [small, ratio] = unit === "GHz" ? ["MHz", 1000] : ["MiB", 1024];
  const [factor, name] = total >= 1 || !total ? [1, `${unit}-hours`] : total * ratio >= 1 ? [ratio, `${small}-hours`] : [ratio * 60, `${small}-minutes`];
  const show = (value: number) => (value > 0 && value * factor < 0.05 ? "<0.1" : Number(short(value * factor)).toLocaleString("en"));
  return `${show(part)} of ${show(total)} ${name}`;
}

/** Format a fraction as "42%". A nonzero value is never shown as "0%". */
export function percent(part: number): string {
  if (!Number.isFinite(part)) return "–";
  if (part > 0 && part < 0.01) return "<1%";
  return `${Math.round(part * 100)}%`;
}

function short(value: number): string {
  const rounded = Math.abs(value) < 10 ? Math.round(value * 10) / 10 : Math.round(value);
  return String(rounded);
}

/** Seconds as the two largest units: 90061 is "1d 1h". */
export function duration(seconds: number): string {
  const whole = Math.max(0, Math.floor(seconds));
  const parts: [number, string][] = [
    [Math.floor(whole / 86400), "d"],
    [Math.floor(whole / 3600) % 24, "h"],
    [Math.floor(whole / 60) % 60, "m"],
    [whole % 60, "s"],
  ];
  const first = parts.findIndex(([count]) => count > 0);
  if (first < 0) return "0s";
  return parts
    .slice(first, first + 2)
    .filter(([count]) => count > 0)
    .map(([count, unit]) => `${count}${unit}`)
    .join(" ");
}

/** Format a Unix time in nanoseconds relative to the current time in milliseconds: "5m ago", "in 3s". */
export function ago(timeNs: number, nowMs: number): string {
  const seconds = (nowMs - timeNs / 1e6) / 1000;
  if (Math.abs(seconds) < 1) return "just now";
  const largest = duration(Math.abs(seconds)).split(" ")[0];
  return seconds < 0 ? `in ${largest}` : `${largest} ago`;
}

/** The local time of day, with the date unless it is today. */
export function clockTime(timeMs: number, nowMs = Date.now()): string {
  const time = new Date(timeMs);
  return time.toDateString() === new Date(nowMs).toDateString() ? time.toLocaleTimeString() : time.toLocaleString();
}

/** The short form of an ID, as in the CLI. */
export const shortId = (id: string): string => id.slice(0, 8);

/** `plural(2, "job")` is "2 jobs". */
export function plural(count: number, one: string, many = `${one}s`): string {
  return `${count.toLocaleString("en")} ${count === 1 ? one : many}`;
}

export const withShortIds = (text: string): string => text.replace(/\b([0-9a-f]{8})(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b/g, "$1");

/** Capitalize a server's description, and shorten its IDs. */
export const sentence = (text: string): string => withShortIds(text).replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase());

/** Components for times and quantities. */
import { now } from "../clock.ts";
import { ago, percent } from "../format.ts";
import { Status } from "./status.tsx";

const FULL_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });

/** A Unix time in nanoseconds, shown as a relative time with the full timestamp on hover. */
export function Time({ ns }: { ns: number | null | undefined }) {
  if (!ns || ns < 0) return <span class="quiet">–</span>;
  const date = new Date(ns / 1e6);
  return (
    <time dateTime={date.toISOString()} title={FULL_TIME.format(date)}>
      {ago(ns, Math.max(now.value, Date.now()))}
    </time>
  );
}

interface MeterProps {
  label: string;
  used: number;
  total: number;
  /** Writes an amount with its unit. */
  show: (amount: number) => string;
}

/** A usage bar with its values. */
export function Meter({ label, used, total, show }: MeterProps) {
  const part = total > 0 ? used / total : 0;
  return (
    <div class="meter">
      <div class="meter-text">
        <span>{label}</span>
        <span>
          <b>{percent(part)}</b> {show(used)} of {show(total)}
        </span>
      </div>
      <Bar part={part} warnWhenFull />
    </div>
  );
}

const width = (part: number) => ({ width: `${Math.min(100, (part || 0) * 100)}%` });

/** A bar filled to `part`, from 0 to 1, over an optional paler one that shows `reserved`. */
export function Bar({ part, reserved, warnWhenFull }: { part: number; reserved?: number; warnWhenFull?: boolean }) {
  return (
    <span class="meter-bar" data-full={warnWhenFull && Math.max(part, reserved ?? 0) > 0.9 ? "yes" : undefined}>
      {reserved !== undefined && <span class="reserved" style={width(reserved)} />}
      <span style={width(part)} />
    </span>
  );
}

/** A small trend line with no axes. Gaps in the data are drawn as zero. */
export function Sparkline({ values, large }: { values: readonly (number | null)[]; large?: boolean }) {
  const top = Math.max(1, ...values.map((value) => value ?? 0));
  const points = values.map((value, at) => `${(at / Math.max(1, values.length - 1)) * 100},${23 - ((value ?? 0) / top) * 21}`).join(" ");
  return (
    <svg class={large ? "sparkline large" : "sparkline"} viewBox="0 0 100 24" preserveAspectRatio="none" aria-hidden="true">
      <polygon points={`0,24 ${points} 100,24`} fill="currentColor" opacity="0.12" />
      <polyline points={points} fill="none" stroke="currentColor" stroke-width="1.5" vector-effect="non-scaling-stroke" />
    </svg>
  );
}

const EXPIRES_SOON_MS = 7 * 86_400_000;

/** When a certificate expires, with a warning if that is soon. `time` is in RFC 3339 format. */
export function Expiry({ time }: { time: string | undefined }) {
  const ms = Date.parse(time ?? "");
  if (!(ms > 0)) return <span class="quiet">no certificate</span>;
  const left = ms - now.value;
  if (left > EXPIRES_SOON_MS) return <Time ns={ms * 1e6} />;
  return <Status status={left > 0 ? ago(ms * 1e6, now.value) : "expired"} tone={left > 0 ? "warning" : "bad"} />;
}

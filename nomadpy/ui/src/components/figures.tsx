/** Components for times and quantities. */
import { now } from "../clock.ts";
import { ago, percent } from "../format.ts";

/** A Unix time in nanoseconds, shown as a relative time with the full timestamp on hover. */
export function Time({ ns }: { ns: number | null | undefined }) {
  if (!ns || ns < 0) return <span class="quiet">–</span>;
  const date = new Date(ns / 1e6);
  return (
    <time dateTime={date.toISOString()} title={date.toLocaleString()}>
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
      <div class="meter-bar" data-full={part > 0.9 ? "yes" : undefined}>
        <div style={{ width: `${Math.min(100, part * 100)}%` }} />
      </div>
    </div>
  );
}

/** A status shown as a shape, a color and a word, any one of which is enough to read it. */
import type { ComponentChildren } from "preact";
import { type Tone, toneOf } from "../status.ts";

const SHAPES: Record<Tone, ComponentChildren> = {
  good: <circle cx="6" cy="6" r="4.5" fill="currentColor" />,
  progress: <path d="M6 1.5a4.5 4.5 0 1 0 4.5 4.5" fill="none" stroke="currentColor" stroke-width="2" />,
  warning: <path d="M6 1 11.3 10.5H.7z" fill="currentColor" />,
  bad: <path d="M2 2l8 8M10 2l-8 8" stroke="currentColor" stroke-width="2.4" stroke-linecap="round" />,
  ended: <rect x="2" y="2" width="8" height="8" rx="1" fill="none" stroke="currentColor" stroke-width="1.6" />,
  neutral: <circle cx="6" cy="6" r="2.5" fill="currentColor" />,
  unknown: <circle cx="6" cy="6" r="4" fill="none" stroke="currentColor" stroke-width="1.6" stroke-dasharray="2.2 2" />,
};

export function Mark({ tone }: { tone: Tone }) {
  return (
    <svg class="mark" data-tone={tone} viewBox="0 0 12 12" aria-hidden="true">
      {SHAPES[tone]}
    </svg>
  );
}

interface StatusProps {
  status: string;
  /** Overrides a misleading status, such as "dead" for a job that completed. */
  tone?: Tone;
}

export function Status({ status, tone = toneOf(status) }: StatusProps) {
  return (
    <span class="status" data-tone={tone}>
      <Mark tone={tone} />
      {status}
    </span>
  );
}

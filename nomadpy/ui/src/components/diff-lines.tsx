/** The lines of a diff. */
import type { DiffLine } from "../job-diff.ts";

const KINDS = { "+": "added", "-": "removed", "±": "changed", " ": undefined } as const;

/** `same` is shown if there are no lines. */
export function DiffLines({ lines, same }: { lines: DiffLine[]; same: string }) {
  if (!lines.length) return <p class="quiet">{same}</p>;
  return (
    <ul class="diff">
      {lines.map((line, at) => (
        <li key={at} data-kind={KINDS[line.sign]} style={{ paddingLeft: `${line.depth * 18 + 8}px` }}>
          <span aria-hidden="true">{line.sign}</span>
          <span class="hidden">{KINDS[line.sign]}</span>
          <code>{line.text}</code>
          {line.note && <em>{line.note}</em>}
        </li>
      ))}
    </ul>
  );
}

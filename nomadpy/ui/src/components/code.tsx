/** Monospace text with a copy button. */
import { announce } from "./announce.tsx";

export function Code({ text, label }: { text: string; label: string }) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => announce("Copied"),
      () => announce("The browser blocked clipboard access. Select and copy the text instead", "bad"),
    );
  return (
    <div class="code">
      {/* Browsers offer the clipboard to secure pages only. */}
      {isSecureContext && (
        <button type="button" onClick={() => void copy()}>
          Copy
        </button>
      )}
      <pre tabIndex={0} role="region" aria-label={label}>
        {text}
      </pre>
    </div>
  );
}

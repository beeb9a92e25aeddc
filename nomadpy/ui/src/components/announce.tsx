/** Toast notifications, which screen readers also announce. */
import { signal } from "@preact/signals";
import { WithCode } from "./with-code.tsx";

interface News {
  id: number;
  text: string;
  /** Only good news disappears automatically. */
  kind: "good" | "note" | "bad";
}

const SHOWN_MS = 6000;
const news = signal<News[]>([]);
let count = 0;

export function announce(text: string, kind: News["kind"] = "good"): void {
  const id = ++count;
  news.value = [...news.value.slice(-2), { id, text, kind }];
  if (kind === "good") setTimeout(() => dismiss(id), SHOWN_MS);
}

const dismiss = (id: number): void => {
  news.value = news.value.filter((one) => one.id !== id);
};

export function Announcements() {
  return (
    <div class="toasts" role="status" aria-live="polite">
      {news.value.map((one) => (
        <p key={one.id} data-kind={one.kind}>
          <span><WithCode text={one.text} /></span>
          <button type="button" aria-label="Dismiss" onClick={() => dismiss(one.id)}>
            ×
          </button>
        </p>
      ))}
    </div>
  );
}

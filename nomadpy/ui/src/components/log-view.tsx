/** A streaming view of a task or agent log. */
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { ApiError, fetchRaw } from "../api/client.ts";
import { LogLines } from "../log-lines.ts";
import { Refusal } from "./states.tsx";

const LINES = 10_000;
/** The minimum time between renders, so that a busy log does not saturate the browser. */
const DRAW_MS = 150;
/** Keep following the log while it is scrolled to within this distance of the end. */
const END_PX = 40;

interface LogViewProps {
  url: string;
  /** The accessible name. */
  label: string;
  /** Controls to show before the filter. */
  tools?: ComponentChildren;
  /** Content to show after the status line. */
  children?: ComponentChildren;
}

export function LogView({ url, label, tools, children }: LogViewProps) {
  const words = useSignal("");
  const failure = useSignal<ApiError | undefined>(undefined);
  const ended = useSignal(false);
  const element = useRef<HTMLPreElement>(null);
  const lines = useRef(new LogLines(LINES));

  const draw = () => {
    const pre = element.current;
    if (!pre) return;
    const atEnd = pre.scrollHeight - pre.scrollTop - pre.clientHeight < END_PX;
    pre.textContent = lines.current.text(words.value);
    if (atEnd) pre.scrollTop = pre.scrollHeight;
  };

  useEffect(() => {
    const control = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    lines.current = new LogLines(LINES);
    [failure.value, ended.value] = [undefined, false];
    draw();
    const follow = async () => {
      const response = await fetchRaw(url, { signal: control.signal, waitMs: 0 });
      const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
      for (;;) {
        const { value, done } = await reader.read();
        if (done) break;
        lines.current.add(value);
        timer ??= setTimeout(() => {
          timer = undefined;
          draw();
        }, DRAW_MS);
      }
      ended.value = true;
    };
    follow().catch((cause: unknown) => {
      if (!control.signal.aborted) failure.value = cause instanceof ApiError ? cause : new ApiError(0, "the connection was lost");
    });
    return () => {
      control.abort();
      clearTimeout(timer);
    };
  }, [url]);
  useEffect(draw, [words.value]);

  return (
    <>
      <div class="table-tools">
        {tools}
        <input
          type="search"
          placeholder="Filter lines"
          aria-label="Show only lines that contain this text"
          value={words.value}
          onInput={(event) => (words.value = event.currentTarget.value)}
        />
        <button type="button" onClick={() => element.current?.scrollTo({ top: element.current.scrollHeight })}>
          Jump to end
        </button>
      </div>
      {failure.value && <Refusal error={failure.value} />}
      <pre ref={element} class="block log" tabIndex={0} role="region" aria-label={label} />
      <p class="hint">
        {ended.value ? "End of log." : "Following new output."} {children}
      </p>
    </>
  );
}

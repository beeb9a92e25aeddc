/** The merged logs of all of a job's allocations, including finished ones. The filters are kept in the URL. */
import { useSignal } from "@preact/signals";
import { ScrollText } from "lucide-preact";
import { useEffect, useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { ApiError, withQuery } from "../../api/client.ts";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Segments } from "../../components/page.tsx";
import { Empty, Refusal } from "../../components/states.tsx";
import { plural, shortId } from "../../format.ts";
import { withoutEscapes } from "../../log-lines.ts";
import { currentQuery, setQuery } from "../../router.ts";
import { settled } from "../../settled.ts";
import { emptyLog, type LogLine, type LogState, MAX_LINES, readLogs } from "./log-stream.ts";
import type { JobPartProps } from "./props.ts";
import "./job.css";

const PERIODS = [...["15m", "1h", "24h", "7d"].map((period) => [period, period] as const), ["custom", "Custom"] as const];
const DRAW_MS = 200;
const TYPING_MS = 400;
/** Keep following the log while it is scrolled to within this distance of the end. */
const END_PX = 40;

export function Logs({ job }: { job: Pick<JobPartProps["job"], "ID" | "Namespace" | "Type" | "TaskGroups"> }) {
  const setting = (name: string) => currentQuery.value.get(name) ?? "";
  const period = setting("period") || (job.Type.includes("batch") ? "7d" : "15m");
  const custom = period === "custom";
  const [since, until] = custom ? [utc(setting("from")) || "1h", utc(setting("to"))] : [period, ""];
  const paused = useSignal(false);
  const attempt = useSignal(0);
  const filters = { task: setting("task"), grep: pattern(setting("q"), setting("regex") !== "") };
  const url = withQuery("/v1/jobs/logs", { job: job.ID, namespace: job.Namespace, since, until, follow: !until || undefined, ...filters });
  const { log, failure, ended } = useLogs(url, attempt.value, paused.value);
  const search = useMemo(() => settled(TYPING_MS, (q: string) => setQuery({ q })), []);
  // A pending search must not become a filter of the next page.
  useLayoutEffect(() => search.cancel, []);
  const tasks = [...new Set([...(job.TaskGroups ?? []).flatMap((group) => group.Tasks ?? []).map((task) => task.Name), ...(log.tasks ?? [])])];
  const time = (name: string, label: string) => (
    <input type="datetime-local" aria-label={label} value={setting(name)} onChange={(event) => setQuery({ [name]: event.currentTarget.value })} />
  );
  return (
    <>
      <div class="table-tools">
        <input type="search" placeholder="Search logs" aria-label="Search logs" defaultValue={setting("q")} onInput={(event) => search.take(event.currentTarget.value)} />
        <button type="button" aria-pressed={setting("regex") !== ""} onClick={() => setQuery({ regex: setting("regex") ? "" : "1" })}>
          Regex
        </button>
        {tasks.length > 1 && (
          <select aria-label="Task" value={filters.task} onChange={(event) => setQuery({ task: event.currentTarget.value })}>
            <option value="">All tasks</option>
            {tasks.map((task) => (
              <option key={task} value={task}>
                {task}
              </option>
            ))}
          </select>
        )}
        <Segments label="Period" options={PERIODS} value={period} choose={(value) => setQuery({ period: value })} />
        {custom && time("from", "From")}
        {custom && time("to", "To")}
        {!until && (
          <button type="button" aria-pressed={paused.value} onClick={() => (paused.value = !paused.value)}>
            Pause
          </button>
        )}
      </div>
      <MissingNodes nodes={log.unreachable} />
      {log.warnings.map((warning) => (
        <p key={warning} class="hint">
          {warning}
        </p>
      ))}
      {failure && <Refusal error={failure} retry={() => attempt.value++} />}
      {(!failure || log.received > 0) && (
        <>
          <Lines log={log} />
          <p class="hint">
            {log.received > MAX_LINES ? `Showing the newest ${plural(MAX_LINES, "line")} of ${log.received.toLocaleString("en")}.` : `${plural(log.received, "line")}.`}{" "}
            {ended || failure ? "" : paused.value ? "Paused." : "Following new output."} Times are local.
          </p>
        </>
      )}
    </>
  );
}

/** Convert the local time of a datetime-local input to RFC 3339. */
const utc = (local: string): string => (Date.parse(local) ? new Date(local).toISOString() : "");

const pattern = (text: string, isRegex: boolean): string => (isRegex || !text ? text : `(?i)${text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}`);

function useLogs(url: string, attempt: number, paused: boolean): { log: LogState; failure: ApiError | undefined; ended: boolean } {
  const log = useSignal(emptyLog());
  const failure = useSignal<ApiError | undefined>(undefined);
  const ended = useSignal(false);
  const draw = useRef(() => {});
  const isPaused = useRef(paused);
  isPaused.current = paused;
  useEffect(() => {
    const control = new AbortController();
    const state = emptyLog();
    let timer: ReturnType<typeof setTimeout> | undefined;
    [log.value, failure.value, ended.value] = [emptyLog(), undefined, false];
    draw.current = () => {
      timer = undefined;
      // Pausing freezes only new output, not the results of a changed filter.
      if (!isPaused.current || !log.value.tasks) log.value = { ...state, lines: [...state.lines] };
    };
    readLogs(url, control.signal, state, () => (timer ??= setTimeout(draw.current, DRAW_MS))).then(
      () => (ended.value = true),
      (cause: Error) => control.signal.aborted || (failure.value = cause instanceof ApiError ? cause : new ApiError(0, cause.message)),
    );
    return () => {
      control.abort();
      clearTimeout(timer);
    };
  }, [url, attempt]);
  useEffect(() => draw.current(), [paused]);
  return { log: log.value, failure: failure.value, ended: ended.value };
}

function Lines({ log }: { log: LogState }) {
  const element = useRef<HTMLDivElement>(null);
  const box = element.current;
  const atEnd = !box || box.scrollHeight - box.scrollTop - box.clientHeight < END_PX;
  useLayoutEffect(() => {
    if (atEnd) element.current?.scrollTo({ top: element.current.scrollHeight });
  }, [log]);
  return (
    <div ref={element} class="log-lines" tabIndex={0} role="region" aria-label="Job logs">
      {log.lines.length ? (
        <ol>
          {log.lines.map((line) => (
            <Line key={line.number} line={line} />
          ))}
        </ol>
      ) : log.tasks ? (
        <Empty certain icon={ScrollText} title="No matching lines">
          Try a longer period or a different search.
        </Empty>
      ) : (
        <p class="empty loading">Loading…</p>
      )}
    </div>
  );
}

const TIME = new Intl.DateTimeFormat("en", { month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

function Line({ line }: { line: LogLine }) {
  return useMemo(
    () => (
      <li data-stream={line.Stream}>
        <time dateTime={line.Time} title={line.Time}>
          {TIME.format(new Date(line.Time))}
        </time>
        <span class="source" title={`On ${line.NodeName}`}>{`${shortId(line.AllocID)} ${line.Task}`}</span>
        <b>{line.Stream}</b>
        <span class="message">{withoutEscapes(line.Message)}</span>
      </li>
    ),
    [line],
  );
}

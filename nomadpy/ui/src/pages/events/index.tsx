/** The live events page. */
import { useSignal } from "@preact/signals";
import type { ClusterEvent } from "../../api/topics.ts";
import { Time } from "../../components/figures.tsx";
import { Code } from "../../components/code.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Refusal } from "../../components/states.tsx";
import { plural } from "../../format.ts";
import { allocationLink, currentQuery, jobLink, nodeLink, serviceLink, setQuery } from "../../router.ts";
import { session } from "../../session.ts";
import { fits, nameOf, subject, summary } from "./event-text.ts";
import "./events.css";
import { MOST, type SeenEvent, useEvents } from "./feed.ts";

const TOPICS = [
  ...["Alert", "Job", "JobHealth", "Allocation", "Deployment", "Evaluation", "Service", "Node", "NodePool", "HostVolume", "Variable", "Operator"],
  ...["ACLToken", "ACLPolicy", "ACLRole", "ACLAuthMethod", "ACLBindingRule"],
];
const SHOWN = 200;

export default function Events() {
  const paused = useSignal(false);
  const said = currentQuery.value.get("topic") ?? "";
  const topic = TOPICS.includes(said) ? said : "";
  const words = currentQuery.value.get("filter") ?? "";
  const { events, error, partly } = useEvents(topic, session.namespace.value, paused);
  const found = events.filter((event) => fits(event, words));
  return (
    <>
      <Head title="Events" />
      <div class="table-tools">
        <label>
          <span class="hidden">Topic</span>
          <select value={topic} onChange={(event) => setQuery({ topic: event.currentTarget.value })}>
            <option value="">All topics</option>
            {TOPICS.map((name) => (
              <option key={name} value={name}>
                {name}
              </option>
            ))}
          </select>
        </label>
        <input
          type="search"
          placeholder="Filter events"
          aria-label="Filter events"
          value={words}
          onInput={(event) => setQuery({ filter: event.currentTarget.value })}
        />
        <button type="button" aria-pressed={paused.value} onClick={() => (paused.value = !paused.value)}>
          {paused.value ? "Resume" : "Pause"}
        </button>
      </div>
      {partly && (
        <p class="notice">
          Showing only job and service events. {partly} for the other topics. Select a topic to see which permission it requires.
        </p>
      )}
      {error && <Refusal error={error} />}
      {!error && !found.length && (
        <Empty certain={events.length > 0} title={events.length ? `No matches in the last ${plural(events.length, "event")}` : "No recent events"}>
          New events will appear here.
        </Empty>
      )}
      <ol class="stream">
        {found.slice(0, SHOWN).map((event) => (
          <Line key={`${event.Index} ${event.Topic} ${event.Key} ${event.Type}`} event={event} />
        ))}
      </ol>
      {found.length > 0 && (
        <p class="hint">
          {found.length > SHOWN ? `Showing the newest ${SHOWN}. ` : ""}This page keeps {MOST}. For everything that the servers have retained, run{" "}
          <code>nomadpy event stream{topic && ` ${topic}`}</code>
        </p>
      )}
    </>
  );
}

function Line({ event }: { event: SeenEvent }) {
  const open = useSignal(false);
  const where = linkOf(event);
  const name = nameOf(event);
  return (
    <li>
      <span class="quiet" title={`Index ${event.Index}`}>
        <Time ns={event.When} />
      </span>
      <b>{event.Type}</b>
      <span class="wrap prose">
        {event.Topic} {where ? <a href={where}>{name}</a> : name} <span class="quiet">{summary(event)}</span>
      </span>
      <details onToggle={(toggled) => (open.value = toggled.currentTarget.open)}>
        <summary>Details</summary>
        {open.value && <Code text={JSON.stringify(event.Payload, null, 2)} label={`${event.Topic} ${event.Key}`} />}
      </details>
    </li>
  );
}

function linkOf(event: ClusterEvent): string | undefined {
  const found = subject(event);
  if (found?.kind === "job") return jobLink(found.id, event.Namespace);
  if (found?.kind === "allocation") return allocationLink(found.id);
  if (found?.kind === "service") return serviceLink(found.id, event.Namespace);
  return found && nodeLink(found.id);
}

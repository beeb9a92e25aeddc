/** The job dependency graph. */
import { Workflow } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Box, Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { plural } from "../../format.ts";
import { jobLink } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { type Tone, toneOf } from "../../status.ts";
import "./dependencies.css";
import { type Graph, type GraphEdge, keyOf, layersOf, type Place, wayOf } from "./layers.ts";

const [WIDTH, HEIGHT, ACROSS, DOWN, EDGE] = [170, 44, 70, 14, 8];
/** A larger graph is unreadable, and the table lists every dependency. */
const MOST_DRAWN = 150;
const EDGES: Record<string, Tone> = { holds: "good", waits: "progress", failed: "bad" };

export default function Dependencies() {
  const namespace = session.namespace.value;
  const live = useLive<Graph>(withQuery("/v1/jobs/graph", { namespace }), ["Job", "Evaluation", "Deployment", "Allocation"]);
  return (
    <>
      <Head title="Dependencies" />
      <Loaded live={live}>
        {(graph) =>
          graph.Edges?.length ? (
            <>
              {(graph.Nodes ?? []).length <= MOST_DRAWN && <Picture graph={graph} />}
              <Box title="Conditions">
                <Conditions edges={graph.Edges} />
                {graph.LeftOut > 0 && <p class="hint">{plural(graph.LeftOut, "job")} more are not shown. Select a namespace to narrow the list.</p>}
              </Box>
            </>
          ) : (
            <Empty icon={Workflow} title="No job dependencies">
              A <code>depends_on</code> block makes a job or group wait until another job is complete, healthy or running. You can see jobs in namespaces where your token has <code>read-job</code>.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}

const named = (namespace: string, job: string, group = ""): string =>
  `${session.namespace.value === EVERY && namespace !== "default" ? `${namespace}/` : ""}${job}${group && `.${group}`}`;

function Conditions({ edges }: { edges: GraphEdge[] }) {
  return (
    <Table
      what="condition"
      rows={edges}
      rowKey={(edge) => [edge.Namespace, edge.JobID, edge.Group, edge.OnNamespace, edge.DependsOn, edge.OnGroup, edge.Condition].join(" ")}
      text={(edge) => `${edge.JobID} ${edge.DependsOn} ${edge.State} ${edge.Text}`}
      columns={[
        {
          title: "Job",
          cell: (edge) => (
            <a class="strong wrap" href={jobLink(edge.JobID, edge.Namespace)}>
              {named(edge.Namespace, edge.JobID, edge.Group)}
            </a>
          ),
          sort: (edge) => edge.JobID,
        },
        {
          title: "Waits until",
          cell: (edge) => (
            <span class="prose">
              <a class="wrap" href={jobLink(edge.DependsOn, edge.OnNamespace)}>
                {named(edge.OnNamespace, edge.DependsOn, edge.OnGroup)}
              </a>{" "}
              is {edge.Condition}
            </span>
          ),
          sort: (edge) => edge.DependsOn,
        },
        { title: "State", cell: (edge) => <Status status={edge.State} tone={EDGES[edge.State] ?? "unknown"} />, sort: (edge) => edge.State },
        { title: "Now", cell: (edge) => <span class="wrap">{edge.State === "waits" ? `waits for ${edge.Text}` : edge.Text}</span>, minor: true },
      ]}
    />
  );
}

function Picture({ graph }: { graph: Graph }) {
  const places = layersOf(graph);
  const all = [...places.values()];
  const x = (place: Place) => EDGE + place.layer * (WIDTH + ACROSS);
  const y = (place: Place) => EDGE + place.row * (HEIGHT + DOWN);
  const width = Math.max(...all.map(x)) + WIDTH + EDGE;
  const height = Math.max(...all.map(y)) + HEIGHT + EDGE;
  return (
    <div class="graph" tabIndex={0} role="region" aria-label="Dependency graph. The table below has the same information">
      <svg width={width} height={height} viewBox={`0 0 ${width} ${height}`}>
        {(graph.Edges ?? []).map((edge) => {
          const way = wayOf(places, edge);
          if (!way) return null;
          const curves = way.slice(1).map((to, at) => {
            const [x1, y1] = [x(way[at]!) + WIDTH, y(way[at]!) + HEIGHT / 2];
            const [x2, y2] = [x(to), y(to) + HEIGHT / 2];
            const middle = (x1 + x2) / 2;
            return `L${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`;
          });
          const first = way[0]!;
          return (
            <path
              key={`${edge.Namespace} ${edge.JobID} ${edge.Group} ${edge.OnNamespace} ${edge.DependsOn} ${edge.OnGroup}`}
              data-tone={EDGES[edge.State]}
              d={`M${x(first) + WIDTH} ${y(first) + HEIGHT / 2}${curves.join("")}m-6 -4l5 4l-5 4`}
              stroke-dasharray={edge.State === "holds" ? undefined : "5 3"}
            />
          );
        })}
        {all.map((place) => {
          if (!place.node) return null;
          const { Namespace: namespace, JobID: job, State: state } = place.node;
          return (
            <a key={keyOf(namespace, job)} href={jobLink(job, namespace)}>
              <title>{`${namespace}/${job}`}</title>
              <rect x={x(place)} y={y(place)} width={WIDTH} height={HEIGHT} rx="5" />
              <text x={x(place) + 10} y={y(place) + 18}>
                {short(named(namespace, job))}
              </text>
              <text x={x(place) + 10} y={y(place) + 35} data-tone={toneOf(state)} class="state">
                {state || "not visible to you"}
              </text>
            </a>
          );
        })}
      </svg>
    </div>
  );
}

const LONGEST = 22;
const short = (text: string): string => (text.length > LONGEST ? `${text.slice(0, LONGEST - 1)}…` : text);

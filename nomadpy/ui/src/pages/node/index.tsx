/** The node page: capacity, allocations, attributes and the agent log. */
import type { ComponentType } from "preact";
import { path } from "../../api/client.ts";
import type { Node } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { Doctor } from "../../components/doctor.tsx";
import { Head, Tabs } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { shortId } from "../../format.ts";
import { nodeState } from "../../node-state.ts";
import { BASE, nodeLink, to, type PageProps } from "../../router.ts";
import { NodeActions } from "./actions.tsx";
import { Allocations } from "./allocations.tsx";
import { Attributes } from "./attributes.tsx";
import { Monitor } from "./monitor.tsx";
import { Overview } from "./overview.tsx";
import type { NodePartProps } from "./props.ts";

const PARTS: [string, string, ComponentType<NodePartProps>][] = [
  ["", "Overview", Overview],
  ["allocations", "Allocations", Allocations],
  ["attributes", "Attributes", Attributes],
  ["doctor", "Doctor", ({ node }) => <Doctor query={{ node_id: node.ID }} />],
  ["monitor", "Agent log", Monitor],
];

export default function NodePage({ params }: PageProps) {
  const id = params["id"] ?? "";
  const live = useLive<Node>(path`/v1/node/${id}`, [topicOf("Node", id)]);
  const [part, , Part] = PARTS.find(([name]) => name === (params["part"] ?? "")) ?? PARTS[0]!;
  const base = nodeLink(id);
  const address = (name: string) => (name ? `${base}/${name}` : base);
  const node = live.data;
  const state = node && nodeState({ ...node, Pressure: node.Attributes?.["unique.pressure"] });
  return (
    <>
      <Head title={node?.Name ?? shortId(id)} above={[`${BASE}/clients`, "Nodes"]} actions={node && <NodeActions node={node} />}>
        {node && state && (
          <>
            <Status status={state.word} tone={state.tone} />
            <code title={node.ID}>{shortId(node.ID)}</code>
            <span>{node.HTTPAddr}</span>
            <span>{node.Datacenter}</span>
            <span>
              pool <a href={to`/node-pools`}>{node.NodePool}</a>
            </span>
            {node.NodeClass && <span>class {node.NodeClass}</span>}
          </>
        )}
      </Head>
      <Tabs tabs={PARTS.map(([name, label]) => [address(name), label])} current={address(part)} />
      <Loaded live={live}>{(found) => <Part node={found} />}</Loaded>
    </>
  );
}

/** A node's attributes and metadata, for use in constraints. */
import { Box } from "../../components/page.tsx";
import { Empty } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import type { NodePartProps } from "./props.ts";

export function Attributes({ node }: NodePartProps) {
  return (
    <>
      <Box title="Metadata">
        <Pairs
          what="metadata key"
          prefix="meta"
          values={node.Meta}
          empty={
            <>
              <code>nomadpy node meta apply -node-id {node.ID.slice(0, 8)} KEY=VALUE</code> adds metadata.
            </>
          }
        />
      </Box>
      <Box title="Attributes">
        <Pairs what="attribute" prefix="attr" values={node.Attributes} />
      </Box>
    </>
  );
}

interface PairsProps {
  what: string;
  /** The prefix that constraints use, as in `${attr.NAME}`. */
  prefix: string;
  values: Record<string, string> | null;
  empty?: preact.ComponentChildren;
}

function Pairs({ what, prefix, values, empty }: PairsProps) {
  const rows = Object.entries(values ?? {}).sort(([a], [b]) => a.localeCompare(b));
  return (
    <Table
      what={what}
      rows={rows}
      rowKey={([name]) => name}
      text={([name, value]) => `${name} ${value}`}
      pageRows={200}
      empty={<Empty certain title={`No ${what}s`}>{empty}</Empty>}
      columns={[
        { title: "Constraint attribute", cell: ([name]) => <code class="wrap">{`\${${prefix}.${name}}`}</code> },
        { title: "Value", cell: ([, value]) => <span class="wrap">{value}</span> },
      ]}
    />
  );
}

/** A finished run's instances, its output files, and what its tasks printed. */
import { useSignal } from "@preact/signals";
import { fetchRaw, path, withQuery } from "../../api/client.ts";
import { type Run, type RunFile, type RunInstance, type RunTask, stateLabel } from "../../api/runs.ts";
import { announce } from "../../components/announce.tsx";
import { Code } from "../../components/code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Box } from "../../components/page.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { bytes, plural, sentence } from "../../format.ts";
import { saveFile } from "../../save-file.ts";

/** The browser holds a whole file before saving it, because a plain link cannot send the token. */
const MAX_BYTES = 2 ** 30;
const SLOW_BYTES = 2 ** 24;
const MAX_WARNINGS = 10;

const labelOf = (instance: RunInstance): string => `${instance.Group}[${instance.Index}]`;

const warningsOf = (instance: RunInstance): string[] => [
  ...instance.Tasks.filter((task) => task.MemoryProblem).map((task) => `in task "${task.Task}", ${task.MemoryProblem}`),
  ...(instance.OutputProblems ?? []),
];

export function Result({ run }: { run: Run }) {
  const chosen = useSignal(run.AllocID);
  const shown = run.Instances.find((instance) => instance.AllocID === chosen.value) ?? run.Instances[0];
  const hasSeveral = run.Instances.length > 1;
  const outputs = run.Instances.flatMap((instance) => instance.Outputs.map((file) => ({ instance, file })));
  const warnings = run.Instances.flatMap((instance) => warningsOf(instance).map((text) => (hasSeveral ? `${labelOf(instance)}: ${text}` : sentence(text))));
  return (
    <>
      {warnings.length > 0 && (
        <Box title="Warnings">
          {warnings.slice(0, MAX_WARNINGS).map((text) => (
            <p key={text} class="stale wrap">
              {text}
            </p>
          ))}
          {warnings.length > MAX_WARNINGS && <p class="quiet">There are {warnings.length - MAX_WARNINGS} more.</p>}
        </Box>
      )}
      {!run.Withheld.includes("Outputs") && (
        <Box title="Outputs">
          <Table
            what="output"
            rows={outputs}
            rowKey={({ instance, file }) => `${instance.AllocID}/${file.Name}`}
            text={({ file }) => file.Name}
            pageRows={10}
            empty={<p class="quiet">This run has no files from $NOMAD_OUTPUT_DIR.</p>}
            columns={[
              { title: "Name", cell: ({ instance, file }) => <span class="wrap">{hasSeveral ? `${labelOf(instance)}: ${file.Name}` : file.Name}</span> },
              { title: "Size", cell: ({ file }) => bytes(file.Size), right: true },
              {
                title: "Download",
                silent: true,
                right: true,
                cell: ({ instance, file }) => <Download run={run} file={file} route="output" query={{ alloc: instance.AllocID, name: file.Name }} />,
              },
            ]}
          />
        </Box>
      )}
      {hasSeveral && (
        <Box title="Instances">
          <Table
            what="instance"
            rows={run.Instances}
            rowKey={(instance) => labelOf(instance) + instance.AllocID}
            pageRows={10}
            columns={[
              { title: "Instance", cell: labelOf },
              { title: "State", cell: (instance) => <Status status={stateLabel(instance.State)} />, sort: (instance) => instance.State },
              { title: "Details", cell: (instance) => <span class="wrap quiet">{instance.Reason}</span>, minor: true },
              { title: "Node", cell: (instance) => instance.NodeName, minor: true },
              {
                title: "Printed output",
                silent: true,
                right: true,
                cell: (instance) => (
                  <button type="button" aria-label={`Show ${labelOf(instance)}`} disabled={instance === shown || !instance.AllocID} onClick={() => (chosen.value = instance.AllocID)}>
                    Show
                  </button>
                ),
              },
            ]}
          />
          {run.InstancesOmitted > 0 && <p class="quiet">The result omits {plural(run.InstancesOmitted, "instance")}.</p>}
        </Box>
      )}
      {!run.Withheld.includes("Stdout") && shown?.Tasks.map((task) => <Printed key={task.Task} run={run} instance={shown} task={task} />)}
    </>
  );
}

function Printed({ run, instance, task }: { run: Run; instance: RunInstance; task: RunTask }) {
  const file = task.StdoutFile;
  const source = run.Instances.length > 1 ? `${task.Task} in ${labelOf(instance)}` : task.Task;
  return (
    <>
      <Box title={`Stdout of ${source}`} tools={file && <Download run={run} file={file} route="stdout" query={{ alloc: instance.AllocID, task: task.Task }} />}>
        {task.StdoutProblem && <p class="stale">Stdout is not exact: {task.StdoutProblem}.</p>}
        {task.Stdout && <Code text={task.Stdout} label={`Stdout of ${source}`} />}
        {file && <p class="quiet">It is stored as a file of {bytes(file.Size)}.</p>}
        {!(file || task.Stdout || task.StdoutProblem) && <p class="quiet">Nothing was recorded.</p>}
      </Box>
      {task.StderrTail && (
        <Box title={`End of stderr of ${source}`}>
          <Code text={task.StderrTail} label={`End of stderr of ${source}`} />
        </Box>
      )}
    </>
  );
}

function Download({ run, file, route, query }: { run: Run; file: RunFile; route: string; query: Record<string, string> }) {
  const download = async () => {
    if (file.Size > MAX_BYTES) throw new Error(`It is larger than ${bytes(MAX_BYTES)}. Run: nomadpy runs status -output out ${run.ID}`);
    if (file.Size > SLOW_BYTES) announce(`Downloading ${bytes(file.Size)}. Keep this tab open`);
    const response = await fetchRaw(withQuery(path`/v1/run/${run.ID}/${route}`, query), { waitMs: 0 });
    saveFile(await response.blob(), file.Name.split("/").at(-1)!);
  };
  return <Action label="Download" needs="nothing" name={`Download ${file.Name}`} run={download} />;
}

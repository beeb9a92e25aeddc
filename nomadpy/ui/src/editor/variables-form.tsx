/** A form for a job file's input variables. */
import { Box } from "../components/page.tsx";
import { expressionOf, fieldOf, type InputVariable } from "./hcl.ts";

interface FormProps {
  variables: InputVariable[];
  /** HCL expressions by variable name. */
  values: ReadonlyMap<string, string>;
  change: (values: Map<string, string>) => void;
}

export function VariablesForm({ variables, values, change }: FormProps) {
  return (
    <Box title="Variables">
      <div class="form">
        {variables.map((variable) => {
          const { text, isText } = fieldOf(variable, values.get(variable.name));
          const set = ({ currentTarget: { value } }: { currentTarget: { value: string } }) => {
            const next = new Map(values);
            if (value) next.set(variable.name, expressionOf(value, isText));
            else next.delete(variable.name);
            change(next);
          };
          const field = { value: text, placeholder: variable.fallback, spellcheck: false, onInput: set };
          return (
            <label key={variable.name}>
              <span>
                {variable.name}
                {variable.fallback === undefined && " (required)"}
                <span class="hint">{[variable.description, !isText && 'An HCL value, such as 3 or ["a"]'].filter(Boolean).join(". ")}</span>
              </span>
              {isText ? <input {...field} /> : <textarea rows={text.split("\n").length} {...field} />}
            </label>
          );
        })}
      </div>
    </Box>
  );
}

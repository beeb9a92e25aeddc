/** The New, Edit and Delete buttons of a kind of named object. All three use check-and-set. */
import type { ComponentChildren } from "preact";
import { get, put, withQuery } from "../api/client.ts";
import type { Need } from "../permissions.ts";
import { Action, DeleteAction } from "./dialog.tsx";
import { Field } from "./field.tsx";
import type { Fields } from "./form.tsx";

export interface Stored {
  Name: string;
  Description: string;
  /** 0 if it does not exist yet. */
  ModifyIndex: number;
}

export interface Kind<T extends Stored, Values> {
  form: "admission" | "namespace" | "node-pool" | "policy" | "quota" | "role";
  noun: string;
  needs: Need;
  /** The capability for deleting one, if it differs. */
  deleteNeeds?: Need;
  url: (object: T) => string;
  /** What a new one starts with. */
  blank: Omit<T, keyof Stored>;
  /** Set this if the object has an ID, so that its name can change. */
  canRename?: boolean;
  /** The form's values, other than the name and the description. */
  values: (object: T) => Values;
  fields: (fields: Fields<Values>) => ComponentChildren;
  /** The inverse of `values`. Whatever it omits is preserved. */
  changes: (values: Values, object: T) => Partial<T> | Promise<Partial<T>>;
  /** The consequences of deleting one. */
  deletion: string;
}

interface Props<T extends Stored, Values> {
  kind: Kind<T, Values>;
  done: () => void;
}

type Named<Values> = Values & { name: string; description: string };

function formOf<T extends Stored, Values>(kind: Kind<T, Values>, hasName: boolean) {
  return {
    confirm: "Save",
    needs: kind.needs,
    initial: (object: T): Named<Values> => ({ ...kind.values(object), name: object.Name, description: object.Description }),
    run: async (values: Named<Values>, loaded: T) => {
      const object = { ...loaded, ...(await kind.changes(values, loaded)), Name: values.name.trim(), Description: values.description };
      await put(withQuery(kind.url(object), { cas: loaded.ModifyIndex }), object);
      return `Saved ${object.Name}`;
    },
    children: (fields: Fields<Named<Values>>) => {
      const { name, description } = fields as Fields<Named<object>>;
      return (
        <>
          {hasName && <Field label="Name" value={name} required />}
          <Field label="Description" value={description} />
          {kind.fields(fields as Fields<Values>)}
        </>
      );
    },
  };
}

export function NewObject<T extends Stored, Values>({ kind, done }: Props<T, Values>) {
  const blank = { ...kind.blank, Name: "", Description: "", ModifyIndex: 0 } as T;
  const label = `New ${kind.noun}`;
  return <Action {...formOf(kind, true)} form={`${kind.form}-new`} label={label} ask={label} primary load={async () => blank} done={done} />;
}

export function ObjectActions<T extends Stored, Values>({ kind, object, done, canDelete = true }: Props<T, Values> & { object: T; canDelete?: boolean }) {
  const url = kind.url(object);
  const what = `${kind.noun} ${object.Name}`;
  const subject = kind.form === "node-pool" ? object.Name : undefined;
  const load = (signal: AbortSignal) => get<T>(url, { signal });
  return (
    <>
      <Action {...formOf(kind, Boolean(kind.canRename))} form={`${kind.form}-edit`} label="Edit" name={`Edit ${object.Name}`} ask={`Edit ${what}`} subject={subject} load={load} done={done} />
      {canDelete && (
        <DeleteAction what={what} url={url} version={object.ModifyIndex} needs={kind.deleteNeeds ?? kind.needs} subject={subject} done={done}>
          {kind.deletion}
        </DeleteAction>
      )}
    </>
  );
}

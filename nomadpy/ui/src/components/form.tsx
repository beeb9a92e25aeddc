/**
 * The one implementation of forms and confirmations. A form loads its object when it opens, keeps its own draft, and submits that draft
 * together with the version that it loaded. Nothing is left of it once it closes.
 */
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo } from "preact/hooks";
import { ApiError } from "../api/client.ts";
import { explain } from "../errors.ts";
import type { FormName } from "../forms.ts";
import type { DiffLine } from "../job-diff.ts";
import { changes, isSame, merge } from "../merge.ts";
import { useUnsaved } from "../unsaved.ts";
import { announce } from "./announce.tsx";
import { WithCode } from "./with-code.tsx";
import { DiffLines } from "./diff-lines.tsx";
import type { Bound } from "./field.tsx";
import { Mark } from "./status.tsx";

export type Fields<Values> = { [Name in keyof Values]: Bound<Values[Name]> };

export interface Attempt {
  /** Fires if the user cancels an action whose `whileRunning` is "cancel". */
  signal: AbortSignal;
  /** Show the action's progress. */
  report: (text: string) => void;
  /** The warning that the user has accepted for these values, or "". See `needsConsent`. */
  consent: string;
}

interface Behavior<Values, Loaded> {
  /** Fetch the object or the plan. Until that succeeds, nothing can be typed or confirmed. */
  load?: (signal: AbortSignal) => Promise<Loaded>;
  /** The values to start with. As a function of the loaded object, it also lets the form merge a concurrent change. */
  initial?: Values | ((loaded: Loaded) => Values);
  /** Perform the action. The result appears as a toast, and an error appears in the form. */
  run: (values: Values, loaded: Loaded, attempt: Attempt) => Promise<string | undefined> | Promise<void>;
  /** Runs after a success, unless the form has closed in the meantime. */
  done?: () => void;
  /** A conflict names the changed fields, but does not show their values. */
  isSecret?: boolean;
  /** What the user can do until the action ends. By default they must wait, because a request cannot be taken back. */
  whileRunning?: "cancel" | "close";
}

/** A form with input must have a name, so that the browser tests cover it. */
export type Definition<Values, Loaded> = Behavior<Values, Loaded> & ({ form: FormName } | { form?: undefined; initial?: undefined });

export type FormProps<Values, Loaded> = Definition<Values, Loaded> & {
  /** The submit button's label. */
  confirm?: string | ((values: Values) => string);
  danger?: boolean;
  children?: ComponentChildren | ((fields: Fields<Values>, loaded: Loaded) => ComponentChildren);
};

interface State<Values, Loaded> {
  loaded: Loaded;
  /** The values before the user's edits. */
  base: Values;
  values: Values;
}

export function useForm<Values, Loaded>(definition: Definition<Values, Loaded>) {
  const { load, initial, run } = definition;
  const start = (loaded: Loaded): State<Values, Loaded> => {
    const values = (initial instanceof Function ? initial(loaded) : (initial ?? {})) as Values;
    return { loaded, base: values, values };
  };
  const state = useSignal(load ? undefined : start(undefined as Loaded));
  const isBusy = useSignal(false);
  const progress = useSignal("");
  const failure = useSignal<{ text: string; changes?: DiffLine[] } | undefined>(undefined);
  const warning = useSignal("");
  const lifetime = useMemo(() => new AbortController(), []);
  const isChanged = () => !isSame(state.value?.values, state.value?.base);
  useUnsaved(isChanged);
  useLayoutEffect(() => {
    load?.(lifetime.signal).then(
      (loaded) => (state.value = start(loaded)),
      (cause: unknown) => (failure.value = { text: explain(cause) }),
    );
    return () => lifetime.abort();
  }, []);

  /** Continue from the object's current version, and show how it differs from the one that the user started with. */
  const rebase = async ({ loaded, base, values }: State<Values, Loaded>, reload: NonNullable<typeof load>) => {
    try {
      const theirs = start(await reload(lifetime.signal));
      state.value = { ...theirs, values: merge(base, values, theirs.values) };
      const text = "Not saved, because someone else made these changes after you opened this form. It now includes them, except in the fields that you edited. Review it, and submit it again.";
      return { text, changes: changes(loaded, theirs.loaded, definition.isSecret) };
    } catch (cause) {
      if (!(cause instanceof ApiError && cause.status === 404)) return { text: `Not saved, because someone else changed it. ${explain(cause)}` };
      state.value = { loaded: { ...loaded, ModifyIndex: 0 }, base, values };
      return { text: "Not saved, because someone deleted it after you opened this form. To create it again, submit the form again." };
    }
  };
  const describe = async (cause: unknown) => {
    if (!(cause instanceof ApiError && cause.isConflict)) return { text: explain(cause) };
    if (definition.form?.endsWith("-new")) return { text: "Not saved, because it already exists. Choose another name, or edit the existing one." };
    if (state.value && load && initial instanceof Function) return rebase(state.value, load);
    const detail = cause.subcode === "stale-plan" ? `\n${explain(cause)}` : "";
    return { text: `No changes were made, because someone else changed it after you opened this dialog. Cancel, and review it again.${detail}` };
  };
  const submit = async () => {
    if (!state.value || isBusy.value) return;
    const { values, loaded } = state.value;
    const signal = definition.whileRunning === "cancel" ? lifetime.signal : new AbortController().signal;
    isBusy.value = true;
    failure.value = undefined;
    try {
      const result = await run(values, loaded, { signal, report: (text) => (progress.value = text), consent: warning.value });
      if (result) announce(result);
      if (!lifetime.signal.aborted) definition.done?.();
    } catch (cause) {
      if (signal.aborted) return;
      if (lifetime.signal.aborted) announce(explain(cause), "bad");
      else if (cause instanceof ApiError && cause.subcode === "needs-consent") warning.value = cause.message;
      else failure.value = await describe(cause);
    } finally {
      isBusy.value = false;
      progress.value = "";
    }
  };
  // Fields exist only once the state does.
  const loadedState = () => state.value as State<Values, Loaded>;
  const bind = <Name extends keyof Values>(name: Name): Bound<Values[Name]> => ({
    get value() {
      return loadedState().values[name];
    },
    set value(value) {
      state.value = { ...loadedState(), values: { ...loadedState().values, [name]: value } };
      warning.value = "";
      // What someone else changed stays visible while the user reconciles it.
      if (!failure.value?.changes) failure.value = undefined;
    },
  });
  const names = Object.keys(state.value?.values ?? {}) as (keyof Values)[];
  const fields = Object.fromEntries(names.map((name) => [name, bind(name)])) as Fields<Values>;
  const messages = (
    <>
      {warning.value && <Warning text={warning.value} isAlert />}
      {failure.value && (
        <div role="alert">
          <p class="failure">
            <WithCode text={failure.value.text} />
          </p>
          {failure.value.changes && <DiffLines lines={failure.value.changes} same="They changed nothing that this form shows." />}
        </div>
      )}
      {progress.value && <p role="status">{progress.value}</p>}
    </>
  );
  return { state: state.value, fields, messages, isBusy: isBusy.value, hasFailed: Boolean(failure.value), isWarned: Boolean(warning.value), isChanged, submit };
}

export type FormState<Values, Loaded> = ReturnType<typeof useForm<Values, Loaded>>;

/** Throw this from `run` unless the attempt's consent is this warning. The form shows it, and lets the user submit again. */
export const needsConsent = (warning: string): ApiError => new ApiError(409, warning, "needs-consent");

export function Warning({ text, isAlert }: { text: string; isAlert?: boolean }) {
  return (
    <p class="notice" role={isAlert ? "alert" : undefined}>
      <Mark tone="warning" />
      <span class="lines">
        <WithCode text={text} />
      </span>
    </p>
  );
}

type ViewProps<Values, Loaded> = FormProps<Values, Loaded> & { cancel?: (() => void) | undefined };

export function FormView<Values, Loaded>({ control, ...props }: ViewProps<Values, Loaded> & { control: FormState<Values, Loaded> }) {
  const { state, isBusy } = control;
  const { children, confirm = "Save", whileRunning } = props;
  const label = typeof confirm === "string" ? confirm : state ? confirm(state.values) : "Save";
  const onSubmit = (event: Event) => {
    event.preventDefault();
    void control.submit();
  };
  return (
    <form class="form" autocomplete="off" data-form={props.form} onSubmit={onSubmit}>
      {state && <fieldset class="fields" disabled={isBusy}>{typeof children === "function" ? children(control.fields, state.loaded) : children}</fieldset>}
      {!state && !control.hasFailed && <p class="quiet loading">Loading…</p>}
      {control.messages}
      <div class="buttons">
        {props.cancel && (
          <button type="button" disabled={isBusy && !whileRunning} onClick={props.cancel}>
            {isBusy && whileRunning === "close" ? "Close" : "Cancel"}
          </button>
        )}
        <button type="submit" class={props.danger || control.isWarned ? "danger" : "primary"} disabled={isBusy || !state}>
          {isBusy ? "Working…" : control.isWarned ? `${label} anyway` : label}
        </button>
      </div>
    </form>
  );
}

/** A form on a page. For a form in a dialog, see `Action`. */
export function Form<Values = object, Loaded = undefined>(props: ViewProps<Values, Loaded>) {
  return <FormView {...props} control={useForm(props)} />;
}

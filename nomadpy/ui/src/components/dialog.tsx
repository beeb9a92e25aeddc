/**
 * Dialogs, and the buttons that open them. An open dialog keeps the action that it was opened with, whatever happens on the page behind it.
 * It traps keyboard focus and closes on Escape.
 */
import { signal, useSignal } from "@preact/signals";
import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { remove, withQuery } from "../api/client.ts";
import { explain } from "../errors.ts";
import { type Need, scopeName, useAllowed } from "../permissions.ts";
import { session } from "../session.ts";
import { confirmDiscard } from "../unsaved.ts";
import { announce } from "./announce.tsx";
import { type FormProps, FormView, useForm } from "./form.tsx";

interface DialogProps {
  title: string;
  children?: ComponentChildren;
  close: () => void;
  /** Return false to ignore Escape. */
  mayClose?: () => boolean;
}

/** A modal window; its parent shows it while it is open. */
export function Dialog({ title, children, close, mayClose }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const before = document.activeElement;
    const dialog = element.current;
    dialog?.showModal();
    return () => {
      // The page is inert, and cannot take the focus, until the dialog has closed.
      dialog?.close();
      if (before instanceof HTMLElement) before.focus();
    };
  }, []);
  // Browsers close a dialog on a second Escape even if its cancel event is prevented, so this reopens it instead.
  const onClose = () => {
    if (element.current?.isConnected && mayClose?.() === false) element.current.showModal();
    else close();
  };
  return (
    <dialog ref={element} aria-labelledby={id} onClose={onClose}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

const current = signal<VNode | undefined>(undefined);
let openedCount = 0;

/** Rendered once, by the app shell. */
export const OpenDialog = () => current.value ?? null;

export function closeDialog(): void {
  current.value = undefined;
}

/** Replace the open dialog, if there is one. */
function open(render: (key: number, close: () => void) => VNode): void {
  const key = ++openedCount;
  current.value = render(key, () => key === openedCount && closeDialog());
}

export function showMessage(title: string, content: ComponentChildren): void {
  open((key, close) => (
    <Dialog key={key} title={title} close={close}>
      {content}
      <div class="buttons">
        <button type="button" class="primary" onClick={close}>
          Done
        </button>
      </div>
    </Dialog>
  ));
}

type DialogFormProps<Values, Loaded> = FormProps<Values, Loaded> & {
  /** The namespace of the object, which the dialog shows. */
  namespace?: string | undefined;
};

export function showForm<Values = object, Loaded = undefined>(title: string, props: DialogFormProps<Values, Loaded>): void {
  open((key, close) => <DialogForm key={key} title={title} props={props} close={close} />);
}

function DialogForm<Values, Loaded>({ title, props, close }: { title: string; props: DialogFormProps<Values, Loaded>; close: () => void }) {
  const done = () => {
    close();
    props.done?.();
  };
  const control = useForm({ ...props, done });
  const mayClose = () => (control.isBusy ? Boolean(props.whileRunning) : !control.isChanged() || confirmDiscard());
  const place = [props.namespace && scopeName(props.namespace), session.region.value && `region ${session.region.value}`].filter(Boolean);
  return (
    <Dialog title={title} close={close} mayClose={mayClose}>
      {place.length > 0 && <p class="target">In {place.join(", ")}</p>}
      <FormView {...props} control={control} cancel={close} />
    </Dialog>
  );
}

export interface ButtonProps {
  label: string;
  /** The accessible name, for when the label alone is ambiguous. */
  name?: string | undefined;
  /** The button is hidden unless the token has this capability in `namespace`, for `subject`. See `useAllowed`. */
  needs: Need;
  namespace?: string | undefined;
  subject?: string | undefined;
  /** The dialog's title. Without it, the action runs immediately. */
  ask?: string;
  primary?: boolean;
  disabled?: boolean;
}

/** A button that changes the cluster. */
export function Action<Values = object, Loaded = undefined>(props: ButtonProps & FormProps<Values, Loaded>) {
  const { label, ask, danger, primary } = props;
  const isBusy = useSignal(false);
  const isAllowed = useAllowed(props.needs, props.namespace, props.subject);
  const runNow = async () => {
    isBusy.value = true;
    try {
      const result = await props.run({} as Values, undefined as Loaded, { signal: new AbortController().signal, report: () => {}, consent: "" });
      if (result) announce(result);
    } catch (cause) {
      announce(`${label}: ${explain(cause)}`, "bad");
    } finally {
      isBusy.value = false;
    }
  };
  if (!isAllowed) return null;
  return (
    <button
      type="button"
      class={danger ? "danger" : primary ? "primary" : undefined}
      aria-label={props.name}
      disabled={props.disabled || isBusy.value}
      onClick={() => (ask ? showForm(ask, { confirm: label, ...props }) : void runNow())}
    >
      {label}
    </button>
  );
}

interface DeleteProps extends Pick<ButtonProps, "needs" | "namespace" | "subject"> {
  what: string;
  url: string;
  /** The ModifyIndex that the user sees, if the route supports check-and-set. */
  version?: number | undefined;
  done: () => void;
  /** The consequences. */
  children: ComponentChildren;
}

export function DeleteAction({ what, url, version, children, ...props }: DeleteProps) {
  const run = async () => {
    await remove(withQuery(url, { cas: version }));
    return `Deleted ${what}`;
  };
  return (
    <Action {...props} label="Delete" name={`Delete ${what}`} danger ask={`Delete ${what}?`} run={run}>
      <p>{children}</p>
    </Action>
  );
}

/** A CodeMirror editor for job files, with highlighting, completion and inline errors. */
import { autocompletion, closeBrackets, closeBracketsKeymap, type CompletionContext, snippetCompletion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { bracketMatching, ensureSyntaxTree, foldGutter, HighlightStyle, indentOnInput, syntaxHighlighting, syntaxTree } from "@codemirror/language";
import { type Diagnostic, forceLinting, linter, lintGutter } from "@codemirror/lint";
import { highlightSelectionMatches, searchKeymap } from "@codemirror/search";
import { EditorState, StateEffect, type Transaction } from "@codemirror/state";
import { EditorView, highlightActiveLine, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { hcl } from "codemirror-lang-hcl";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import { type Schemas, suggestions } from "./hcl.ts";
import schemas from "./schema.json";
import "./editor.css";

const LINT_DELAY_MS = 600;
const HIGHLIGHTS = HighlightStyle.define([
  { tag: tags.comment, class: "token-comment" },
  { tag: [tags.keyword, tags.typeName, tags.className, tags.namespace], class: "token-keyword" },
  { tag: [tags.string, tags.special(tags.string), tags.labelName], class: "token-string" },
  { tag: [tags.number, tags.bool, tags.null, tags.escape], class: "token-constant" },
  { tag: [tags.function(tags.variableName), tags.function(tags.name), tags.special(tags.brace)], class: "token-function" },
]);
const recheck = StateEffect.define();

/**
 * Browsers report a new selection some time after making it. CodeMirror overwrites it with the old one if anything updates the view in
 * between, such as its focus timer or a lint result, and typing would then add to the selected text instead of replacing it.
 */
class SelectionKeepingView extends EditorView {
  override update(transactions: readonly Transaction[]): void {
    const selection = transactions.some((change) => change.docChanged || change.selection) ? undefined : this.unreportedSelection();
    super.update(selection ? [...transactions, (transactions.at(-1)?.state ?? this.state).update({ selection })] : transactions);
  }

  private unreportedSelection(): { anchor: number; head: number } | undefined {
    const range = getSelection();
    if (!range || range.isCollapsed || this.compositionStarted) return undefined;
    if (!this.contentDOM.contains(range.anchorNode) || !this.contentDOM.contains(range.focusNode)) return undefined;
    const anchor = this.posAtDOM(range.anchorNode!, range.anchorOffset);
    const head = this.posAtDOM(range.focusNode!, range.focusOffset);
    const { main } = this.state.selection;
    return this.hasFocus && (anchor !== main.anchor || head !== main.head) ? { anchor, head } : undefined;
  }
}

interface CodeEditorProps {
  label: string;
  /** The initial text. */
  source: string;
  /** Without it, the text is read-only. */
  change?: (text: string) => void;
  check?: (text: string) => Promise<Diagnostic[]>;
  /** The text is checked again when this changes. */
  checkKey?: string;
  /** Runs on Ctrl-Enter. */
  submit?: () => void;
}

export function CodeEditor(props: CodeEditorProps) {
  const place = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(undefined);
  const current = useRef(props);
  current.current = props;
  useLayoutEffect(() => {
    const editing = [
      history(),
      indentOnInput(),
      closeBrackets(),
      highlightActiveLine(),
      autocompletion({ override: [complete], icons: false }),
      lintGutter(),
      linter((editor) => current.current.check?.(editor.state.doc.toString()) ?? [], {
        delay: LINT_DELAY_MS,
        needsRefresh: (update) => update.transactions.some((one) => one.effects.some((effect) => effect.is(recheck))),
      }),
      keymap.of([{ key: "Mod-Enter", run: () => (current.current.submit?.(), true) }, ...closeBracketsKeymap, ...historyKeymap]),
      EditorView.updateListener.of((update) => update.docChanged && current.current.change?.(update.state.doc.toString())),
    ];
    const extensions = [
      lineNumbers(),
      EditorView.lineWrapping,
      foldGutter(),
      highlightSpecialChars(),
      highlightSelectionMatches(),
      bracketMatching(),
      hcl(),
      syntaxHighlighting(HIGHLIGHTS),
      props.change ? editing : EditorState.readOnly.of(true),
      keymap.of([...defaultKeymap, ...searchKeymap]),
      EditorView.contentAttributes.of({ "aria-label": props.label, tabindex: "0" }),
    ];
    const editor = (view.current = new SelectionKeepingView({ doc: props.source, parent: place.current!, extensions }));
    return () => editor.destroy();
  }, []);
  useEffect(() => {
    if (!view.current || !props.check) return;
    view.current.dispatch({ effects: recheck.of(null) });
    forceLinting(view.current);
  }, [props.checkKey]);
  return <div ref={place} class="code-editor" />;
}

function complete(context: CompletionContext) {
  const word = context.matchBefore(/^\s*\w*/);
  const typed = word?.text.trimStart() ?? "";
  if (!word || (!typed && !context.explicit)) return null;
  // On a slow machine, the background parser can lag behind the cursor.
  const tree = ensureSyntaxTree(context.state, context.state.doc.length, 1000) ?? syntaxTree(context.state);
  const found = suggestions(schemas as Schemas, context.state.doc.toString(), tree, context.pos);
  return {
    from: context.pos - typed.length,
    options: found.map((one) => snippetCompletion(one.template, { label: one.name, detail: one.type })),
    validFor: /^\w*$/,
  };
}

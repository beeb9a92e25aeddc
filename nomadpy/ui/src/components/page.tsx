/** Page layout components: the header, tabs and panels. */
import { ChevronLeft, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";

interface HeadProps {
  title: ComponentChildren;
  /** The link to the parent page. */
  above?: [string, string];
  /** Details next to the title, such as the status. */
  children?: ComponentChildren;
  /** Action buttons. */
  actions?: ComponentChildren;
}

export function Head({ title, above, children, actions }: HeadProps) {
  return (
    <header class="head">
      <div>
        {above && (
          <a class="above" href={above[0]}>
            <ChevronLeft />
            {above[1]}
          </a>
        )}
        <h1>{title}</h1>
        {children && <div class="facts">{children}</div>}
      </div>
      {actions && <div class="buttons">{actions}</div>}
    </header>
  );
}

/** Tabs, each with its own URL. tabs: pairs of URL and label. */
export function Tabs({ tabs, current }: { tabs: [string, string][]; current: string }) {
  const element = useRef<HTMLElement>(null);
  useEffect(() => {
    // On narrow screens, some tabs are scrolled out of view.
    element.current?.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [current]);
  return (
    <nav ref={element} class="tabs" aria-label="Page sections">
      {tabs.map(([address, label]) => (
        <a key={address} href={address} aria-current={address === current ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

export function Box({ title, tools, children }: { title: string; tools?: ComponentChildren; children?: ComponentChildren }) {
  return (
    <section class="box">
      <header>
        <h2>{title}</h2>
        {tools}
      </header>
      {children}
    </section>
  );
}

/** A list of names and values. Empty values are omitted. */
export function Facts({ facts }: { facts: [string, ComponentChildren][] }) {
  return (
    <dl class="pairs">
      {facts
        .filter(([, value]) => value !== undefined && value !== null && value !== "")
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

interface TileProps {
  label: string;
  value: ComponentChildren;
  icon?: LucideIcon;
  href?: string;
  /** A line of detail below the value. */
  children?: ComponentChildren;
}

/** A headline number. Put tiles in a `tiles` grid. */
export function Tile({ label, value, icon: Icon, href, children }: TileProps) {
  const Tag = href ? "a" : "div";
  return (
    <Tag class="tile" href={href}>
      <span>
        {label}
        {Icon && <Icon />}
      </span>
      <b>{value}</b>
      <span class="hint">{children}</span>
    </Tag>
  );
}

interface SegmentsProps {
  label: string;
  /** Pairs of value and label. */
  options: readonly (readonly [string, ComponentChildren])[];
  value: string;
  choose: (value: string) => void;
}

/** A row of buttons that selects one option. */
export function Segments({ label, options, value, choose }: SegmentsProps) {
  return (
    <div class="segments" role="group" aria-label={label}>
      {options.map(([option, text]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => choose(option)}>
          {text}
        </button>
      ))}
    </div>
  );
}

/** Page layout components: the header, tabs and panels. */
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

/** The topology canvas. It draws only the visible area, and only after a change. */
import { useEffect, useRef } from "preact/hooks";
import { session } from "../../session.ts";
import { draw, type View } from "./draw.ts";
import { at, type Cell, type Found, GAP, type Piece, type Plan, planOf } from "./plan.ts";
import "./topology.css";

interface CanvasProps {
  cells: readonly Cell[];
  marked: (piece: Piece) => boolean;
  point: (found: Found | undefined) => void;
  choose: (found: Found) => void;
}

export function Canvas({ cells, marked, point, choose }: CanvasProps) {
  const scroller = useRef<HTMLDivElement>(null);
  const canvas = useRef<HTMLCanvasElement>(null);
  const plan = useRef<Plan>(undefined);
  const frame = useRef(0);
  const shown = useRef({ cells, marked });
  shown.current = { cells, marked };

  const paint = () => {
    frame.current = 0;
    const [place, element] = [scroller.current, canvas.current];
    const context = element?.getContext("2d");
    if (!place || !element || !context || !plan.current) return;
    draw(context, plan.current, { ...look.current!, top: place.scrollTop, marked: shown.current.marked });
  };
  const look = useRef<Omit<View, "top" | "marked">>(undefined);
  const later = () => {
    frame.current ||= requestAnimationFrame(paint);
  };
  const measure = () => {
    const place = scroller.current;
    const element = canvas.current;
    // Removing the canvas also triggers the resize observer.
    if (!place || !element) return;
    const width = place.clientWidth;
    plan.current = planOf(shown.current.cells, width);
    // As high as its contents, up to the limit in the style sheet.
    place.style.height = `${plan.current.height + GAP}px`;
    const height = place.clientHeight;
    const dots = devicePixelRatio || 1;
    if (element.width !== Math.round(width * dots) || element.height !== Math.round(height * dots)) {
      [element.width, element.height] = [Math.round(width * dots), Math.round(height * dots)];
      element.style.height = `${height}px`;
      element.getContext("2d")?.setTransform(dots, 0, 0, dots, 0, 0);
    }
    const style = getComputedStyle(place);
    const color = (name: string) => style.getPropertyValue(`--chart-${name}`);
    const colors = { text: color("text"), line: color("line"), piece: color("stroke"), ground: color("fill"), mark: color("mark") };
    look.current = { width, height, colors, font: style.fontFamily };
    // The sticky canvas scrolls within this height.
    (place.lastElementChild as HTMLElement).style.height = `${Math.max(0, plan.current.height + GAP - height)}px`;
    later();
  };

  useEffect(() => {
    const sized = new ResizeObserver(measure);
    sized.observe(scroller.current!);
    const dark = matchMedia("(prefers-color-scheme: dark)");
    dark.addEventListener("change", measure);
    return () => {
      sized.disconnect();
      dark.removeEventListener("change", measure);
      cancelAnimationFrame(frame.current);
    };
  }, []);
  useEffect(measure, [cells, session.theme.value]);
  useEffect(later, [marked]);

  const under = (event: MouseEvent): Found | undefined => {
    const box = canvas.current!.getBoundingClientRect();
    return plan.current && at(plan.current, event.clientX - box.left, event.clientY - box.top + scroller.current!.scrollTop);
  };
  return (
    <div ref={scroller} class="topology" tabIndex={0} role="region" aria-label="Node topology. The table below has the same information" onScroll={later}>
      <canvas
        ref={canvas}
        onMouseMove={(event) => point(under(event))}
        onMouseLeave={() => point(undefined)}
        onClick={(event) => {
          const found = under(event);
          if (found) choose(found);
        }}
      />
      <div />
    </div>
  );
}

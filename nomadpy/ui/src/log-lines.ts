/** A bounded buffer of a log's newest lines. */

export class LogLines {
  private lines: string[] = [];
  private open = false;
  private readonly most: number;
  /** The number of lines dropped. */
  dropped = 0;

  constructor(most: number) {
    this.most = most;
  }

  /** Append a chunk, which may end mid-line. Colors and other terminal escape sequences are removed. */
  add(piece: string): void {
    const parts = withoutEscapes(piece).split("\n");
    if (this.open) this.lines[this.lines.length - 1] += parts.shift() ?? "";
    this.lines.push(...parts);
    this.open = true;
    const over = this.lines.length - this.most;
    // Trimming only occasionally is cheaper.
    if (over > this.most / 4) {
      this.lines.splice(0, over);
      this.dropped += over;
    }
  }

  /** The lines that contain all of the words, joined. */
  text(words: string): string {
    const wanted = words.toLowerCase();
    const found = wanted ? this.lines.filter((line) => line.toLowerCase().includes(wanted)) : this.lines;
    return found.join("\n");
  }
}

export const withoutEscapes = (text: string): string => text.replace(CONTROL, "");

const CONTROL = /\x1b\[[0-9;?]*[ -/]*[@-~]|\r(?=\n)|[\x00-\x08\x0b\x0c\x0e-\x1f]/g;

/** The log level selector, whose value is stored in the URL. */
import { currentQuery, setQuery } from "../router.ts";

const LEVELS = ["ERROR", "WARN", "INFO", "DEBUG"];

export const chosenLevel = (): string => {
  const level = currentQuery.value.get("level") ?? "";
  return LEVELS.includes(level) ? level : "INFO";
};

export function Levels() {
  return (
    <label>
      <span class="hidden">Log level</span>
      <select value={chosenLevel()} onChange={(event) => setQuery({ level: event.currentTarget.value })}>
        {LEVELS.map((level) => (
          <option key={level} value={level}>
            {level}
          </option>
        ))}
      </select>
    </label>
  );
}

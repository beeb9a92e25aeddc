/** Debounce: pass on the last value once no other has arrived for `ms`. */
export function settled<T>(ms: number, run: (value: T) => void): { take: (value: T) => void; flush: () => void; cancel: () => void } {
  let timer: ReturnType<typeof setTimeout> | undefined;
  let last: { value: T } | undefined;
  const flush = () => {
    clearTimeout(timer);
    const found = last;
    last = undefined;
    if (found) run(found.value);
  };
  const take = (value: T) => {
    last = { value };
    clearTimeout(timer);
    timer = setTimeout(flush, ms);
  };
  return { take, flush, cancel: () => void (last = undefined) };
}

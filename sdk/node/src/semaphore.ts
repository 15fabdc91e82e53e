import { onAbort } from "./signals.js";
import { after, clearTimeout } from "./time.js";

/** Grants its permits in the order of the requests. */
export class Semaphore {
  readonly total: number;
  readonly #waiting = new Set<() => void>();
  /** Is negative while callers go on without a permit. */
  #free: number;

  constructor(total: number) {
    this.total = this.#free = total;
  }

  /** Waits for one permit. Returns false if `stop` is aborted during the wait, or once `msLeft` returns no more time. */
  async take(stop: AbortSignal, msLeft?: () => number): Promise<boolean> {
    if (this.takeFree(1) === 1) return true;
    return new Promise((resolve) => {
      let timer: NodeJS.Timeout | undefined;
      const end = (isGranted = true): void => {
        this.#waiting.delete(end);
        unlisten();
        clearTimeout(timer);
        resolve(isGranted);
      };
      const unlisten = onAbort(stop, () => end(false));
      const watchTime = (): void => {
        const ms = msLeft?.() ?? Infinity;
        if (ms <= 0) end(false);
        else if (ms < Infinity) timer = after(ms, watchTime);
      };
      this.#waiting.add(end);
      watchTime();
    });
  }

  /** Returns how many it has taken. No permit is free while somebody waits, so this overtakes nobody. */
  takeFree(max: number): number {
    const count = Math.min(max, Math.max(this.#free, 0));
    this.#free -= count;
    return count;
  }

  release(count: number): void {
    this.#free += count;
    for (const grant of this.#waiting) {
      if (this.takeFree(1) === 0) return;
      grant();
    }
  }
}
